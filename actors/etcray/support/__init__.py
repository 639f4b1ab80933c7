"""Small general-purpose modules that know nothing of clusters.

tick_clock     a timeout clock that skips process pauses
waiters        waiting for a value from another thread, with or without blocking
event_log      writes an actor's event log; `log_files` reads such logs
processes      whether a process is alive, and waiting for it to end
process_usage  this process's CPU and memory
cpus           how many CPUs this process may use
memory         how much more memory it can get; `cgroups` finds a container's limits
documents      reads the YAML and JSON that users write
job_paths      keeps data out of Ray's package cache
older_pickles  lets a class with slots gain fields
listening      binds the sockets that clients connect to
own_address    this machine's network address
quantities     parses and prints sizes and durations
durations      converts arguments that are seconds or a timedelta
shell          quotes the words of commands that etcray prints
spellings      reads the lists, paths and key prefixes that people type
times          parses the times that options take
release        the version of etcray that this process runs
clean_output   keeps Ray's messages out of a command's standard output
terminal       escapes untrusted text
tls_files      reads certificates and keys
tls_session    TLS over memory buffers
periodic       a background thread that repeats an action
"""
