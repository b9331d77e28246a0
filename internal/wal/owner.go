package wal

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// ErrNoOwner is when a log does not tell whose it is, or tells two things.
var ErrNoOwner = errors.New("wal: cannot determine which server owns the log")

// Owner tells which server of which cluster the log in dir belongs to, for who has lost all else that says so: each
// segment has it twice, under a checksum. It changes nothing. If segments contradict each other nobody knows.
func Owner(fs vfs.FS, dir string) (server, cluster uint64, err error) {
	names, err := fs.List(dir)
	if isNotExist(err) {
		return 0, 0, ErrNoOwner
	}
	if err != nil {
		return 0, 0, fmt.Errorf("wal: list %s: %w", dir, err)
	}
	var unopened error
	for _, name := range names {
		number, ok := parseName(name, segmentSuffix)
		if !ok {
			continue
		}
		h, ok, err := headerOf(fs, fs.PathJoin(dir, name))
		switch {
		case err != nil:
			unopened = fmt.Errorf("wal: %w", err) // Others may say it.
		case !ok || h.number != number:
		case server == 0:
			server, cluster = h.server, h.cluster
		case h.server != server || h.cluster != cluster:
			return 0, 0, fmt.Errorf("%w: %s belongs to server %016x of cluster %016x, but other segments in %s belong to server %016x of cluster %016x",
				ErrNoOwner, name, h.server, h.cluster, dir, server, cluster)
		}
	}
	if server == 0 {
		return 0, 0, cmp.Or(unopened, ErrNoOwner)
	}
	return server, cluster, nil
}

// headerOf reads the header of a segment of this format, if it has one that is right.
func headerOf(fs vfs.FS, path string) (h segmentHeader, ok bool, err error) {
	f, err := fs.Open(path)
	if err != nil {
		return h, false, err
	}
	defer f.Close()
	h, version, ok := readSegmentHeader(f)
	return h, ok && version == segmentVersion, nil
}
