package cluster

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/filelog"
	"github.com/cleatkv/cleat/internal/storage/lsm"
	"github.com/cleatkv/cleat/internal/storage/memory"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/internal/wal"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// stores owns the places where this server's replicas keep their states. Once the server runs, only the reconciler's goroutine uses it.
type stores struct {
	host   *host.Host
	byKind map[storeKind]storage.Store // nil until they are opened

	newest map[storeKind]map[wal.GroupID]uint64 // newestReplicas of each store, when it was first needed
}

// openStores opens every kind of store below dir. report receives warnings for the operator, and paging says
// whether retained revisions may be kept on disk.
func openStores(fsys vfs.FS, dir string, report func(string), paging func() bool) (map[storeKind]storage.Store, error) {
	all := map[storeKind]storage.Store{storeMemory: memory.NewStore()}
	for kind, sub := range map[storeKind]string{storeMeta: host.MetaDir, storeFile: host.StreamsDir} { // order: independent opens
		s, err := filelog.OpenStore(fsys, filepath.Join(dir, sub), filelog.WithReport(report), filelog.WithPaging(paging))
		if err != nil {
			return nil, err
		}
		all[kind] = s
	}
	return all, nil
}

// get gives a store, and opens the database when it is first needed.
func (st *stores) get(kind storeKind) (storage.Store, error) {
	if s := st.byKind[kind]; s != nil {
		return s, nil
	}
	s, err := st.openRocks()
	if _, damaged := errors.AsType[*storage.CorruptError](err); damaged && !st.onlyInRocks() {
		if err = st.putRocksAside(err); err == nil {
			s, err = st.openRocks()
		}
	}
	if err != nil {
		return nil, fmt.Errorf("open the database of rocksdb buckets: %w", err)
	}
	st.byKind[kind] = s
	return s, nil
}

// mayHaveSuccessor reports whether this server had begun a later replica of the group before it was started, or cannot tell. The log
// does not say which replica it belongs to, but ids grow, and a replica has its storage before it has a log.
func (st *stores) mayHaveSuccessor(g wal.GroupID, l *local) bool {
	if st.newest == nil {
		st.newest = make(map[storeKind]map[wal.GroupID]uint64)
	}
	newest, listed := st.newest[l.kind]
	if !listed {
		var err error
		newest, err = st.newestReplicas(l.kind)
		st.host.Report("replica list", err)
		st.newest[l.kind] = newest
	}
	return newest == nil || newest[g] > l.id
}

// newestReplicas gives the highest raft id of each group that has a storage, or is rebuilding one.
func (st *stores) newestReplicas(kind storeKind) (map[wal.GroupID]uint64, error) {
	all, err := st.replicas(kind, st.host.Records.Names(repair.LogOnly)...)
	if err != nil {
		return nil, err
	}
	newest := make(map[wal.GroupID]uint64)
	for _, r := range all {
		newest[r.group] = max(newest[r.group], r.id)
	}
	return newest, nil
}

// storedReplica is the storage of a replica that is not open.
type storedReplica struct {
	*local
	group wal.GroupID
}

// replicas lists the replicas in a store, and those with the given engine names.
func (st *stores) replicas(kind storeKind, more ...string) (all []storedReplica, err error) {
	store, err := st.get(kind)
	if err != nil {
		return nil, err
	}
	names, err := store.Names()
	for _, name := range append(names, more...) {
		r := storedReplica{local: &local{kind: kind, name: name}}
		if _, err := fmt.Sscanf(name, engineNameFormat, &r.group, &r.id); err == nil {
			all = append(all, r)
		}
	}
	return all, err
}

func (st *stores) openRocks() (storage.Store, error) {
	return lsm.OpenStore(st.host.Options.FS, filepath.Join(st.host.Options.Dir, host.RocksDir), lsm.WithReport(st.host.Warn), lsm.WithFatal(st.host.DiskFailed))
}

// onlyInRocks reports whether the database has the only replica of a stream. Then a person has to see what can be saved.
func (st *stores) onlyInRocks() bool {
	return slices.ContainsFunc(st.host.Meta().Streams(""), func(a *meta.Stream) bool {
		_, here := a.On(st.host.ServerID())
		return here && storeOf(&a.Config) == storeRocks && len(a.Members()) == 1
	})
}

// putRocksAside makes room for another database in the place of one that does not open any more. All replicas in it have
// lost their state by that, which each finds out when it is opened, and gets it from other servers.
func (st *stores) putRocksAside(cause error) error {
	dir := filepath.Join(st.host.Options.Dir, host.DamagedDir)
	if err := durable.MakeDir(st.host.Options.FS, dir); err != nil {
		return err
	}
	aside := filepath.Join(dir, time.Now().UTC().Format(host.RocksDir+"-20060102T150405.000Z"))
	if err := st.host.Options.FS.Rename(filepath.Join(st.host.Options.Dir, host.RocksDir), aside); err != nil {
		return fmt.Errorf("%w; quarantine it: %w", cause, err)
	}
	st.host.Options.Logger.Error("Quarantined the corrupt rocksdb database; its replicas will be rebuilt from other servers", "dir", aside, "error", cause)
	return errors.Join(durable.SyncDir(st.host.Options.FS, dir), durable.SyncDir(st.host.Options.FS, st.host.Options.Dir))
}
