package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/internal/wal"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// A stream whose engine met damage, or whose disk does not answer, is out of service on this server,
// while all others go on. Its files stay as they are.

// advice says what can be done for a stream with that many replicas, of which the one here is out of
// service.
func (st *stores) advice(l *local, replicas int) string {
	check := fmt.Sprintf("To diagnose the problem, stop the server and run \"cleat inspect engine %s\".", st.storagePath(l))
	if replicas > 1 {
		return check + " The other replicas have the data: a corrupt replica is rebuilt automatically while a majority is online, and its old data is kept in " + filepath.Join(st.host.Options.Dir, host.DamagedDir) + "."
	}
	return check + " There is no other replica: restore the stream from a backup, or salvage the remaining data with \"cleat inspect repair\"."
}

// storagePath is where the files of a local replica are.
func (st *stores) storagePath(l *local) string {
	if l.kind == storeRocks {
		return filepath.Join(st.host.Options.Dir, host.RocksDir)
	}
	return filepath.Join(st.host.Options.Dir, host.StreamsDir, l.name)
}

// refusedBy explains why an engine did not open.
func (st *stores) refusedBy(l *local, replicas int, err error) error {
	var corrupt *storage.CorruptError
	if !errors.As(err, &corrupt) {
		return fmt.Errorf("cannot open the replica's storage: %w", err)
	}
	return fmt.Errorf("out of service on this server (other streams continue): cannot open the replica's storage: %w. %s", err, st.advice(l, replicas))
}

// keepAside moves what a lost replica held out of the way, in place of removing it.
func (st *stores) keepAside(l *local) error {
	fsys, dir := st.host.Options.FS, filepath.Join(st.host.Options.Dir, host.DamagedDir)
	if l.kind != storeFile {
		return nil // The others have no files of their own.
	}
	aside := filepath.Join(dir, l.name)
	for n := 2; ; n++ { // A replica that lost its state and was refilled can be quarantined again.
		if _, err := fsys.Stat(aside); err != nil {
			break
		}
		aside = filepath.Join(dir, fmt.Sprintf("%s-%d", l.name, n))
	}
	err := fsys.Rename(filepath.Join(st.host.Options.Dir, host.StreamsDir, l.name), aside)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return errors.Join(durable.SyncDir(fsys, dir), durable.SyncDir(fsys, filepath.Join(st.host.Options.Dir, host.StreamsDir)))
}

func (st *stores) dropStorage(l *local) error {
	store, err := st.get(l.kind)
	if err != nil {
		return err
	}
	return store.Drop(l.name)
}

// clearStorage moves a damaged storage aside. If that was done before, what is in its place is left of an unfinished rebuild.
func (st *stores) clearStorage(l *local) error {
	_, err := st.host.Options.FS.Stat(filepath.Join(st.host.Options.Dir, host.DamagedDir, l.name))
	if errors.Is(err, fs.ErrNotExist) {
		err = st.keepAside(l)
	}
	if err != nil {
		return err
	}
	return st.dropStorage(l)
}

// keepSegment copies the segment in which the log of a replica was found damaged, if that is the cause. The log will delete it.
func (st *stores) keepSegment(l *local, cause error) error {
	d, ok := errors.AsType[*wal.DamageError](cause)
	if !ok || d.File == "" {
		return nil
	}
	if err := durable.MakeDir(st.host.Options.FS, filepath.Join(st.host.Options.Dir, host.DamagedDir)); err != nil {
		return err
	}
	err := vfs.Copy(st.host.Options.FS, filepath.Join(st.host.Options.Dir, host.WALDir, d.File), filepath.Join(st.host.Options.Dir, host.DamagedDir, l.name+"-"+d.File))
	if errors.Is(err, fs.ErrNotExist) {
		return nil // A missing file is the damage.
	}
	return err
}
