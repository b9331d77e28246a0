// Package child starts and stops the processes that a command runs on the user's behalf: servers, and jobs that must
// end by a deadline. It also decides which signals a command handles.
package child

// WatchdogArg is the command-line argument that starts a helper process of a Job. A program that uses Job must call
// Watchdog with the next argument when it is started with this one.
const WatchdogArg = "lock-watchdog"
