//go:build !unix

package dev

import (
	"errors"
	"os"
)

// No server runs on this platform, so these are never sent.
var pauseSignal, resumeSignal os.Signal

func lockHolder(string) (int, error) { return 0, errors.ErrUnsupported }
