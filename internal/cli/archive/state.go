package archive

import (
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// StateDir is where an export in place keeps its state. Other exports use .NAME.cleat, beside their destination NAME.
const StateDir = ".cleat"

// These files identify a state directory. That of a directory always has the first.
const StateLock, StateLedger = "lock", "sums"

// DestinationOf returns the destination of the export whose state directory would have this slash-separated name.
func DestinationOf(state string) (destination string, ok bool) {
	rest, ok := strings.CutSuffix(path.Base(state), StateDir)
	name, hidden := strings.CutPrefix(rest, ".")
	return path.Join(path.Dir(state), name), ok && (rest == "" || hidden && strings.Trim(name, ".") != "")
}

// isState reports whether a path is the state directory of an export, which can hold private copies.
func isState(local string) bool {
	_, named := DestinationOf(filepath.Base(local))
	return named && slices.ContainsFunc([]string{StateLock, StateLedger}, func(name string) bool {
		_, err := os.Lstat(filepath.Join(local, name))
		return err == nil
	})
}
