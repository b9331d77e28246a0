package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/budget"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/cluster/sweep"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/filelog"
	"github.com/cleatkv/cleat/internal/storage/lsm"
	"github.com/cleatkv/cleat/internal/storage/memory"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/internal/wal"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// stores owns the places where this server's replicas keep their states. Once the server runs, only the reconciler's goroutine uses it.
type stores struct {
	host   *host.Host
	budget budget.Shares
	byKind map[storeKind]storage.Store // nil until they are opened
	rocks  atomic.Pointer[lsm.Store]   // byKind[storeRocks], for any goroutine
	sweeps *sweep.Queue

	newest map[storeKind]map[wal.GroupID]uint64 // newestReplicas of each store, when it was first needed

	dropBacklog atomic.Int64 // the space that an unfinished drop of a rocksdb replica needs; any goroutine may read it
}

// openStores opens every kind of store below dir. report receives warnings for the operator, beforeDurable runs
// before each checkpoint, and paging says whether retained revisions may be kept on disk.
func openStores(fsys vfs.FS, dir string, report func(string), beforeDurable func(), paging func() bool) (map[storeKind]storage.Store, error) {
	inMemory := memory.NewStore()
	inMemory.Pressure = memoryPressure
	all := map[storeKind]storage.Store{storeMemory: inMemory}
	for kind, sub := range map[storeKind]string{storeMeta: host.MetaDir, storeFile: host.StreamsDir} { // order: independent opens
		s, err := filelog.OpenStore(fsys, filepath.Join(dir, sub), filelog.WithReport(report), filelog.WithPaging(paging),
			filelog.WithBeforeDurable(beforeDurable))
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
	st.rocks.Store(s)
	return s, nil
}

// openForSweep opens the database if a sweep may have to clean it, because its last replica may be gone.
func (st *stores) openForSweep() error {
	if !st.sweeps.HasRemovals() || !st.hasRocks() {
		return nil
	}
	_, err := st.get(storeRocks)
	return err
}

func (st *stores) hasRocks() bool {
	_, err := st.host.Options.FS.Stat(filepath.Join(st.host.Options.Dir, host.RocksDir))
	return err == nil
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

func (st *stores) openRocks() (*lsm.Store, error) {
	shares := st.budget.OrUnlimited()
	return lsm.OpenStore(st.host.Options.FS, filepath.Join(st.host.Options.Dir, host.RocksDir), lsm.WithReport(st.host.Warn), lsm.WithFatal(st.host.DiskFailed),
		lsm.WithBeforeDurable(st.sweeps.Save), lsm.WithDropped(st.sweeps.NoteRemoval),
		lsm.WithCache(shares.Pebble), lsm.WithMemTable(uint64(shares.MemTable())))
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
	if l.kind != storeRocks {
		return store.Drop(l.name)
	}
	st.dropBacklog.Store(lsm.MemTableBytes) // The drop flushes the database, so a full disk must release its reserve.
	err = store.Drop(l.name)
	if !vfs.IsNoSpaceError(err) {
		st.dropBacklog.Store(0)
	}
	return err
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

// replicasExcept lists the stored replicas of all groups that are not in known. It opens the shared Pebble database
// only if database is true.
func (st *stores) replicasExcept(known map[wal.GroupID]bool, database bool) ([]storedReplica, error) {
	all, err := st.replicas(storeFile)
	if err == nil && database && st.hasRocks() {
		var more []storedReplica
		more, err = st.replicas(storeRocks)
		all = append(all, more...)
	}
	return slices.DeleteFunc(all, func(r storedReplica) bool { return known[r.group] }), err
}

// quarantine moves a replica's storage to DamagedDir when the meta group has no record of the replica. It first applies
// the replica's log to the storage, so that the log is no longer needed. It returns the name of the stream, if the
// storage has one.
func (st *stores) quarantine(o storedReplica) (name string, err error) {
	if log, ok := st.host.Log.State(o.group); ok && log.Last > 0 {
		if name, err = st.applyLog(o, log.First); err != nil && !isLoss(err) {
			return "", err
		}
	}
	if err := durable.MakeDir(st.host.Options.FS, filepath.Join(st.host.Options.Dir, host.DamagedDir)); err != nil {
		return "", err
	}
	return name, st.keepAside(o.local)
}

func (st *stores) applyLog(o storedReplica, first uint64) (name string, err error) {
	engine, err := st.byKind[o.kind].Open(o.name, storage.Options{})
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, engine.Close()) }()
	var begin replica.Entry
	if first == replica.GenesisIndex+1 {
		begin = host.GenesisEntry([]uint64{o.id})
	}
	m, err := stream.Open(engine, begin)
	if err != nil {
		return "", err
	}
	_, err = replica.ForceSingle(st.host.Log, o.group, o.id, m, m.ApplyConf)
	m.TakeFrozen().Release()
	if cfg := m.Config(); cfg != nil {
		name = cfg.Name
	}
	return name, err
}
