"""The web console, served at `/` by every gateway.

Guarantees
----------
Nothing is loaded from other sites, and there is no build step: browsers get the files in `static/`. The
console costs nothing while no page is open. User data is always rendered as text, never as markup. While
the gateway is silent, every area says that its content may be out of date.

Design
------
`pages` serves the files, with security headers. The page gets all data from public routes: JSON under /v3/,
watches over WebSocket, /sql and others. If it needs more, add a documented route. There is no framework:
`element()` is enough for trees, lists and forms that change in few places.

    static/main.js     the router: maps the URL `#/keys?key=/a` to the area `areas/keys.js`
    static/areas/      one module per area (tab), and a folder of that name for the parts of a large one
    static/shared/     requests: `calls` (JSON, SQL), `store`, `watches`, `streams`, `session`, `source`,
                       `permissions`, `heartbeat`
                       rendering: `dom`, `components`, `format`, `tree`, `diff`, `chart`, `axes`, `live_table`
                       values: `bytes`, `value`, and `views` as JSON, YAML, hex and Kubernetes objects
    static/vendor/     the parts of D3 that find ticks, with their licence; `.build/console_d3` updates them
    static/style.css   colours and shared styles

An area exports one function, `open(place, signal)`. It renders into the place and returns a function that is
called with the URL's parameters, at once and whenever they change; `go` changes them. When the user leaves
the area, the signal is aborted and the place is emptied, which cancels the calls, watches and listeners that
got the signal. To add an area, add a line to `main.js` and one to `index.html`, with an optional style sheet.

Types are in JSDoc. `.build/check_console` runs TypeScript and a linter on them. The types that several
modules use are global, through `.build/console_types.d.ts`.

Out of scope
------------
Server-side sessions: view state is in the URL, and saved data is in keys. Saved queries are stored as
`/etcray/console/queries/NAME`.
"""
