//go:build !linux && !darwin

package export

import (
	"errors"
	"os"
)

func copyAttributes(*os.File, string) error { return nil }

// copyAccess does nothing: the new file inherits its access rights from the directory.
func copyAccess(*os.File, string, os.FileInfo) error { return nil }

func relink(_, _, _ *os.Root, _ string) error { return errors.ErrUnsupported }

func setMark(_, _, _ string) {}

func readMark(_, _ string) string { return "" }

func ownerOf(os.FileInfo) (uid, gid int) { return -1, -1 }

func mayWriteIn(string) error { return nil }

func sameOwner(_, _ os.FileInfo) bool { return true }
