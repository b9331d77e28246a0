// Package child starts and stops the processes that a command runs on the user's behalf: servers, and commands that
// must end by a deadline.
package child

// WatchdogArg is the argument on which an executable that uses Group must call Watchdog.
const WatchdogArg = "lock-watchdog"
