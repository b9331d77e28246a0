// Package child starts and stops the server processes that a command runs on the user's behalf.
package child
