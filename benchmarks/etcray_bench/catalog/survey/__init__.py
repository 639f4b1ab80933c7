"""The experiment `survey`: every call, command and route, each beside a peer.

rows                      what a row is, and the preparations and checks that rows share
calls, commands, routes   the tables, and what they leave out; a new public name needs an entry
timing                    measures one row
experiment                the stores, the order of the rows, and the table of results
"""
