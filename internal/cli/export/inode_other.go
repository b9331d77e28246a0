//go:build !linux && !darwin

package export

import (
	"errors"
	"os"
)

// These systems cannot exchange two names, so a file that keeps its inode is rewritten in place.

func tryLock(*os.File) bool { return true }

func closeLocked(file *os.File) { file.Close() }

func parkedName(string, *os.File) (string, error) { return "", errors.ErrUnsupported }

func openParked(*os.File) *os.File { return nil }

func exchange(string, string) error { return errors.ErrUnsupported }

func exchangeAtomically(string, string) error { return errors.ErrUnsupported }

func awaitReaders(*os.File) {}
