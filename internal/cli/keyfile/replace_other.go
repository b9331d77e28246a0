//go:build !linux && !darwin

package keyfile

import "os"

// copyAccess does nothing: the new file inherits its access rights from the directory.
func copyAccess(*os.File, string, os.FileInfo) error { return nil }
