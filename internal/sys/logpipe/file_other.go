//go:build !unix

package logpipe

import "os"

// Duplicate returns f, because there is no SIGPIPE.
func Duplicate(f *os.File) *os.File { return f }

func writable(*os.File) bool { return true }
