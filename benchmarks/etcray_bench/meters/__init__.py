"""Counts a member's Raft messages, Ray calls and syncs, samples its followers' lag, and traces its messages.

A *meter* is a file beside the members' directories, which its member maps into memory. Counting is therefore
an addition without a system call. The file outlasts a killed process, and the next process goes on counting
in it. It is read without the member's help, so a stopped or cut-off member is measured like any other.

The members of a node share one *window*, another mapped file, which says whether to sample and when to trace.
A traced envelope carries the time of its sending in a field that is otherwise unused, and its receiver notes
that beside the time of its arrival. That pairs the two exactly, although heartbeats are all alike and some
are lost.

Times come from time.time(). So on several machines they are as exact as the machines' clocks agree.

Only the laboratory's members have meters. The product has no code for them.

    files     the meter and the window, and what the laboratory does with them on a node
    member    the actor that fills a meter
    rows      turns the meters' records and the members' events into the rows of a results file
"""
