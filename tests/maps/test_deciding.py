"""The rules of `opening.deciding` hold for every combination of facts, and each refusal has a text."""

import itertools
from typing import get_args

from msgspec.structs import replace

from etcray.maps.opening import deciding, wording
from etcray.maps.opening.deciding import Begin, Refuse, Restart, Resume
from etcray.maps.opening.facts import Facts, OtherItem
from etcray.maps.records import HASH_FORMAT, Definition

WANTED = Definition(
    format=2, id="new", function="f", function_hash="a", hash_format=HASH_FORMAT, state_format=1, codec="json"
)
EDITS = [{}, {"function_hash": "x"}, {"codec": "pickle"}, {"has_keys": True}]
EDITS += [edit | {"hash_format": 2} for edit in EDITS] + [{"state_hash": "x"}]
CHOICES = {
    "on_change": ["error", "keep", "restart"],
    "reported_results": [0, 3],
    "has_files_elsewhere": [False, True],
    "count": [3, 4],
    "difference": [None, OtherItem(1, "x")],
}


def situations():
    for edit, values in itertools.product(EDITS, itertools.product(*CHOICES.values())):
        earlier = replace(WANTED, id="old", **edit)
        in_store = [None, "garbage", earlier, *(replace(earlier, format=n, folder="/a/j") for n in (4, 99))]
        in_store.append(replace(earlier, format=1, id=""))
        in_folder = [None, replace(earlier, format=5), replace(earlier, format=5, id="other")]
        for stored, found in itertools.product(in_store, in_folder):
            store = {"is_in_store": stored is not None, "stored": None if stored == "garbage" else stored}
            chosen = dict(zip(CHOICES, values, strict=True))
            yield edit, Facts(wanted=WANTED, folder="/b/j", items_read=3, in_folder=found, **store, **chosen)


def test_results_are_discarded_only_on_request_and_kept_only_if_they_fit():
    reasons = set()
    for edit, facts in situations():
        is_same = facts.earlier and not edit and facts.difference is None and facts.count == 3
        match deciding.decide(facts):
            case Begin():
                assert (facts.is_in_store, facts.in_folder) == (False, None)
            case Restart():
                assert (facts.on_change, bool(is_same)) == ("restart", False)
                assert facts.earlier is None or facts.earlier.hash_format == HASH_FORMAT
                assert facts.earlier is None or facts.earlier.format > 1
                has_same_items = facts.earlier and facts.difference is None and facts.count == 3
                assert not (has_same_items and "state_hash" in edit)
            case Resume(definition):
                assert (definition.id, facts.difference) == (facts.earlier.id, None)
                assert (definition.hash_format, facts.earlier.format > 1) == (HASH_FORMAT, True)
                assert is_same or (facts.on_change == "keep" and not edit.keys() & {"codec", "has_keys"})
                has_files = facts.in_folder or facts.has_files_elsewhere or not facts.stored.folder
                assert has_files or not facts.reported_results or facts.on_change != "error"
            case Refuse(reason):
                assert not (is_same and isinstance(reason, deciding.Change))
                assert "j" in str(wording.error_for("j", reason))
                reasons.add(type(reason))
    assert reasons == set(get_args(deciding.Reason))
