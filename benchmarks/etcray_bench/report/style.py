"""The style sheet of a report, with a light and a dark theme."""

from typing import Final

COLOURS: Final = """
:root {
  color-scheme: light dark;
  --paper: #ffffff; --ink: #1c2024; --faint: #5f6b76; --grid: #d9dee3; --panel: #f6f8fa; --mark: #c2185b;
  --good: #1a7f37; --bad: #c62828; --warning: #fff4d6; --warning-edge: #b7791f;
  --series-0: #0072b2; --series-1: #d55e00; --series-2: #009e73; --series-3: #9c4f96;
  --series-4: #8a7d00; --series-5: #111111; --series-6: #8a2020; --series-7: #8c9196;
}
@media (prefers-color-scheme: dark) {
  :root {
    --paper: #14181c; --ink: #e6eaee; --faint: #9aa6b2; --grid: #3a434c; --panel: #1c2227; --mark: #ff6f9f;
    --good: #57c46f; --bad: #ff7b72; --warning: #33290f; --warning-edge: #e8b341;
    --series-0: #56b4e9; --series-1: #ff9e57; --series-2: #3ddbaa; --series-3: #c585f0;
    --series-4: #e8e04b; --series-5: #f5f5f5; --series-6: #e5534b; --series-7: #858c94;
  }
}
"""
"""The theme variables. Standalone plots embed them too."""

STYLE: Final = (
    COLOURS
    + """* { box-sizing: border-box; }
body { margin: 0 auto; max-width: 76rem; padding: 1.5rem; background: var(--paper); color: var(--ink);
  font: 15px/1.5 system-ui, sans-serif; }
h1 { font-size: 1.6rem; margin: 0 0 .3rem; }
h2 { font-size: 1.25rem; margin: 2.5rem 0 .3rem; padding-top: 1rem; border-top: 1px solid var(--grid); }
p { margin: .3rem 0; max-width: 60rem; }
.faint { color: var(--faint); font-size: .9rem; }
.warning { max-width: none; padding: .4rem .7rem; background: var(--warning);
  border-left: 4px solid var(--warning-edge); }
.headline { font-weight: 600; }
.detail { font-size: .9rem; }
nav a { margin-right: 1rem; }
a { color: var(--series-0); }
.plots { display: grid; grid-template-columns: repeat(auto-fill, minmax(min(30rem, 100%), 1fr)); gap: 1rem;
  margin: 1rem 0; }
figure { margin: 0; padding: .8rem; background: var(--panel); border-radius: 6px; }
figure.whole { grid-column: 1 / -1; }
figure h3 { font-size: 1rem; margin: .3rem 0 0; }
figure svg { width: 100%; height: auto; }
svg text { font-family: system-ui, sans-serif; }
.wide { overflow-x: auto; }
table { border-collapse: collapse; font-size: .88rem; font-variant-numeric: tabular-nums; margin: .5rem 0; }
th, td { padding: .2rem .7rem .2rem 0; text-align: right; border-bottom: 1px solid var(--grid);
  white-space: nowrap; }
th { font-weight: 600; color: var(--faint); }
th.word, td.word { text-align: left; white-space: normal; }
.good { color: var(--good); } .bad { color: var(--bad); font-weight: 600; }
details { margin: .5rem 0; } summary { cursor: pointer; color: var(--faint); }
"""
)
