"""The way of requests to the members: in batches, again until they are answered, and applied once.

`proposals`, `reads` and `keep_alives` collect what arrives while batches are on their way into the next one;
`gathering` says when that leaves, and `questions` is what the last two have in common. A batch of commands
is named by session and sequence and never changes, so it can be sent to anybody any number of times.
`delivery` decides which member a batch goes to, and when it has to go again. All of these are pure: time is
given to them, and what they want sent is handed out.

`dispatcher` is the asyncio shell around them: it performs the sends over a link to each member
(`etcray.transport`), and keeps time. `slow_requests` says what clients waited for.
`leader_guard` ends the streams of clients that asked not to be served without a leader.
"""
