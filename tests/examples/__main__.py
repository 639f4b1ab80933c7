"""Lists every code block of the pages with the tests that run it."""

from tests.examples.blocks import OUTPUT_LANGUAGES, all_blocks, callers

found = callers()
for block in all_blocks():
    if block.language not in OUTPUT_LANGUAGES:
        print(block, *(dict.fromkeys(found[block]) or ["NO TEST"]), sep="\n    ")
