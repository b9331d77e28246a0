// Package child starts and stops the processes that a command runs on the user's behalf: servers, and commands that
// must end by a deadline.
package child

// WatchdogArg is the command-line argument that starts the watchdog process. A program that uses Group must call
// Watchdog when it is started with this argument.
const WatchdogArg = "lock-watchdog"
