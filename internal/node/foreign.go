package node

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/cluster"
)

// foreignData describes nats-server's JetStream files in a directory. This server cannot read them. If it started
// anyway, all buckets would appear empty and clients would begin to refill them.
type foreignData struct {
	dir      string
	streams  int
	accounts []string
}

// checkForeign refuses to start on a directory that has only nats-server data, unless the operator overrides that. It
// does not modify the directory.
func checkForeign(fsys vfs.FS, dir string, ignore bool, log *slog.Logger) error {
	found := findForeign(fsys, dir)
	if found.streams == 0 {
		return nil
	}
	if ignore || hasOwnData(fsys, dir) {
		log.Warn("Ignoring nats-server streams in the data directory; to migrate them, use `cleat adopt`", "found", fmt.Sprint(found))
		return nil
	}
	return fmt.Errorf("%s, but no cleat data; cleat cannot read these streams, so they would appear to be missing. "+
		"To migrate them, start cleat on a separate directory and run \"cleat adopt switch --from-dir %s\"; to start without them, use --ignore-nats-server-data", found, dir)
}

func (d *foreignData) String() string {
	streams := "1 stream"
	if d.streams > 1 {
		streams = fmt.Sprintf("%d streams", d.streams)
	}
	accounts := "account"
	if len(d.accounts) > 1 {
		accounts = "accounts"
	}
	return fmt.Sprintf("%s has %s of nats-server (%s %s)", d.dir, streams, accounts, strings.Join(d.accounts, ", "))
}

// findForeign looks for nats-server's streams in STORE_DIR/jetstream/ACCOUNT/streams/STREAM. The given directory may be
// the store_dir or its jetstream subdirectory.
func findForeign(fsys vfs.FS, dir string) *foreignData {
	found := &foreignData{dir: dir}
	for _, root := range []string{fsys.PathJoin(dir, "jetstream"), dir} {
		for _, account := range list(fsys, root) {
			before := found.streams
			for _, name := range list(fsys, fsys.PathJoin(root, account, "streams")) {
				if _, err := fsys.Stat(fsys.PathJoin(root, account, "streams", name, "meta.inf")); err == nil {
					found.streams++
				}
			}
			if found.streams > before {
				found.accounts = append(found.accounts, account)
			}
		}
	}
	slices.Sort(found.accounts)
	return found
}

// hasOwnData reports whether a cleat server has used the directory. It ignores the lock file, which a failed start also
// leaves.
func hasOwnData(fsys vfs.FS, dir string) bool {
	return slices.ContainsFunc(list(fsys, dir), func(name string) bool { return name != "lock" && cluster.Owns(name) })
}

// list returns the entries of a directory, or nothing if the path is not a readable directory, such as a volume's
// lost+found. An unreadable store_dir is reported later, when it is opened.
func list(fsys vfs.FS, dir string) []string {
	names, err := fsys.List(dir)
	if err != nil {
		return nil
	}
	return names
}
