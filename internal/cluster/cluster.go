package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/consistency"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/wal"
)

// Cluster is this server's part of a cluster: its replicas, and what they need. Each of the owners that it is put together from
// has one job, and state that no other one changes.
type Cluster struct {
	*host
	*registry
	*peers       // the other servers
	bootstrapper *bootstrapper
	reconciler   *reconciler
	placer       *placer
	repairer     *repairer
	upkeep       *upkeep
	checker      *consistency.Checker
	elections    *elections
	snapshots    *snapshots
	router       *forward.Router
	stores       *stores
	rollbacks    *rollbacks
	witness      *witness
	dirWatch     *dirWatch

	lock       io.Closer
	metaEngine storage.Engine
	stopped    sync.Once
	closed     sync.Once
	closeErr   error
}

// New prepares a cluster. Nothing is opened before Start, so that others may register with Handle,
// Tell and WatchPeers.
func New(o Options) *Cluster {
	h := newHost(o)
	c := &Cluster{host: h, registry: newRegistry(h), peers: newPeers(h), stores: &stores{host: h}}
	c.bootstrapper, c.reconciler, c.upkeep, c.router = newBootstrapper(c), newReconciler(c), newUpkeep(c), newRouter(c.peers, c.registry)
	c.rollbacks, c.witness, c.dirWatch = &rollbacks{c: c}, newWitness(c), &dirWatch{host: h}
	c.checker, c.elections, c.placer = newChecker(h, c.peers), newElections(h, c.peers), newPlacer(h, c.peers, c.registry, c.witness.answers)
	c.snapshots = newSnapshots(h, c.peers, c.registry, c.upkeep.room)
	c.repairer = newRepairer(h, c.peers, c.registry, c.stores, c.snapshots, c.upkeep.room, c.reconciler)
	return c
}

// Start opens what is below the directory and starts it. A server that is to found a cluster or to
// join one returns from Start before it belongs to it; Formed signals when it does.
func (c *Cluster) Start() error {
	if err := c.start(); err != nil {
		return errors.Join(err, c.Close())
	}
	return nil
}

func (c *Cluster) start() (err error) {
	o := c.opts
	if o.MessagesOnly {
		return c.startMessages(peerHandler{c})
	}
	if c.lock, err = lockDir(o.FS, o.Dir); err != nil {
		return err
	}
	if err = c.checkRecovered(); err != nil {
		return err
	}
	if err = c.bootstrapper.whoAmI(); err != nil {
		return err
	}
	if c.bootstrapper.identityLoss == nil {
		if err = c.bootstrapper.load(); err != nil {
			return err
		}
	}
	if err = c.snapshots.transfers.Prepare(); err != nil {
		return err
	}
	if o.Route == nil {
		return c.bootstrapper.startSingle()
	}
	c.witness.load()
	if err = c.listen(peerHandler{c}); err != nil {
		return err
	}
	if !c.id.blank() {
		err := c.open(nil)
		if !isLoss(err) || c.stores.byKind == nil {
			return err
		}
		c.wg.Go(func() { c.bootstrapper.rejoin(err) })
		return nil
	}
	c.wg.Go(c.bootstrapper.joinOrBootstrap)
	return nil
}

// newMember is what a blank server has become.
type newMember struct {
	id    identity
	first []meta.Server // of a founder
}

// open opens log, stores and the meta group, and starts everything.
func (c *Cluster) open(n *newMember) (err error) {
	id := c.identity()
	if n != nil {
		id = n.id
	}
	o := c.opts
	if err = c.openFiles(id); err != nil {
		return err
	}
	if err = c.rollbacks.open(id); err != nil {
		return err
	}
	if err = c.upkeep.room.Open(time.Now()); err != nil {
		return err
	}
	c.report("health records", c.records.Merge()) // Unmerged they mean the same.
	c.metaShard = replica.NewShard(env{c}, c.log, o.Logger)
	var first []meta.Server
	if n != nil {
		first = n.first
	}
	if err = c.openMeta(id, first); err != nil {
		return err
	}
	if n != nil {
		// Last: until now a crash finds a blank server, which does all this again.
		if err = id.save(o.FS, o.Dir); err != nil {
			return err
		}
		c.idMu.Lock()
		c.id.cluster, c.id.member, c.id.founder = id.cluster, id.member, id.founder
		c.idMu.Unlock()
	}
	if !c.Clustered() { // It uses its format from the start, without waiting for the meta group to record it.
		c.markFormat(c.offeredFormat())
	}
	c.run()
	return nil
}

// openFiles opens the log and the stores, and reads what is quarantined.
func (c *Cluster) openFiles(id identity) (err error) {
	o := c.opts
	c.log, err = wal.Open(wal.Options{
		FS: o.FS, Dir: filepath.Join(o.Dir, walDir), ServerID: id.server, ClusterID: id.cluster, OnError: c.dirWatch.logFailed,
		Existing: !c.identity().blank(), CheckSynced: c.dirWatch.checkSynced,
	})
	if err != nil {
		return fmt.Errorf("open the log: %w", err)
	}
	for _, f := range c.log.Findings() {
		o.Logger.Warn("Found a problem in the write-ahead log", "error", f.String())
	}
	if c.stores.byKind, err = openStores(o.FS, o.Dir, c.warn, func() bool { return c.identity().format >= meta.FormatPaging }); err != nil {
		return err
	}
	c.checker.Open(c.log, c.records.Trusted(metaRecord))
	return c.records.Load()
}

// run starts everything that works on what was opened.
func (c *Cluster) run() {
	c.wg.Go(func() { c.metaShard.Run(c.ctx) })
	c.wg.Go(c.reconciler.reconcileLoop)
	c.wg.Go(c.upkeep.maintainLoop)
	c.wg.Go(c.upkeep.tickLoop)
	c.wg.Go(c.dirWatch.run)
	c.wg.Go(func() { c.router.Run(c.ctx) })
	c.wg.Go(c.reconciler.learnIssued)
	if c.Clustered() {
		c.wg.Go(func() { c.checker.Run(c.ctx) })
		c.wg.Go(c.bootstrapper.awaitState)
		c.wg.Go(c.placer.planLoop)
		c.wg.Go(c.livenessLoop)
		c.wg.Go(c.witness.run)
		c.wg.Go(c.elections.run)
		c.elections.add(groupView{c.metaGroup})
	} else {
		c.recordOwnFormat()
	}
	c.reconciler.wake()
	close(c.formed)
}

// openMeta opens the meta group's machine and member, or fails with one of its losses (see isLoss).
func (c *Cluster) openMeta(id identity, first []meta.Server) (err error) {
	const gid = wal.GroupID(meta.MetaGroup)
	if err := recordedCause(c.records, metaRecord); err != nil {
		return err
	}
	if id.member == 0 {
		return c.bootstrapper.forgetSeat()
	}
	defer func() {
		if err != nil && c.metaEngine != nil {
			err = errors.Join(err, c.metaEngine.Close())
			c.metaEngine = nil
		}
	}()
	if c.metaEngine, err = c.stores.byKind[storeMeta].Open("meta", storage.Options{}); err != nil {
		return fmt.Errorf("open the meta group: %w", err)
	}
	first, begin, err := c.bootstrapper.metaInitialState(id, first, c.metaEngine)
	if err != nil {
		return err
	}
	if err := c.createLog(gid, c.metaEngine, begin, "the meta group"); err != nil {
		return err
	}
	m, err := meta.New(c.metaEngine, begin, first)
	if err != nil {
		return err
	}
	if s := m.Server(id.server); s != nil && s.Member > id.member {
		return c.bootstrapper.forgetSeat() // The one copy of the identity that was left is of an earlier time.
	}
	if c.Clustered() && rewritten(m, c.log.Groups()) {
		return errMetaRewritten
	}
	c.metaGroup = newGroup(c, gid, c.metaShard, nil)
	r, err := c.metaShard.Open(c.rollbacks.guardMeta(replica.Config{
		Group: gid, ID: id.member, Name: "meta", Log: c.log, Machine: m,
		Incarnation: rand.Uint64(), Logger: c.opts.Logger, Owner: c.metaGroup, Requeue: c.metaGroup.route.Requeue,
		Home:  c.metaGroup.server,
		First: id.founder && id.member == 1, LogKept: c.opts.LogKept,
	}))
	if err != nil {
		return err
	}
	c.metaGroup.rep.Store(r)
	c.checker.Add(gid, groupView{c.metaGroup})
	c.register(c.metaGroup)
	c.metaMachine.Store(m)
	return nil
}

// Stop ends replication and answers all waiters. The engines stay open, so that their readers can finish before Close.
func (c *Cluster) Stop() {
	c.stopped.Do(func() {
		c.cancel()
		if c.transport != nil {
			c.closeErr = c.transport.Close()
		}
		c.wg.Wait()
		c.checker.Drain()
		for _, g := range c.groups() {
			g.route.Close()
		}
		c.router.Close()
	})
}

// Close stops the cluster, checkpoints all state so that the next start has little to replay, and closes the files.
// Readers must have released their frozen views.
func (c *Cluster) Close() error {
	c.Stop()
	c.closed.Do(func() { c.closeErr = errors.Join(c.closeErr, c.closeFiles()) })
	return c.closeErr
}

func (c *Cluster) closeFiles() error {
	var errs []error
	if c.fatal.Load() == nil && c.metaMachine.Load() != nil {
		c.upkeep.checkpointAll()
	}
	for _, s := range c.Streams() {
		errs = append(errs, s.closeEngine(s.local.Load()))
	}
	if c.metaEngine != nil {
		if m := c.metaMachine.Load(); m != nil {
			m.TakeFrozen().Release()
		}
		errs = append(errs, c.metaEngine.Close())
	}
	if c.log != nil {
		errs = append(errs, c.log.Close())
	}
	for _, s := range c.stores.byKind { // order: independent closes
		errs = append(errs, s.Close())
	}
	if c.lock != nil {
		errs = append(errs, c.lock.Close())
	}
	return errors.Join(errs...)
}

// checkRecovered refuses to start on a directory whose recovery has not ended.
func (c *Cluster) checkRecovered() error {
	_, err := c.opts.FS.Stat(filepath.Join(c.opts.Dir, recoveryMark))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return cmp.Or(err, fmt.Errorf("%s: %w", c.opts.Dir, errRecovering))
}

// metaMembers lists the members of the meta group that this server knows.
func (c *Cluster) metaMembers() []meta.Replica {
	m := c.Meta()
	if m == nil {
		return nil
	}
	var all []meta.Replica
	for _, s := range m.AllServers() {
		all = append(all, meta.Replica{ID: s.Member, Server: s.ID})
	}
	all = append(all, c.bootstrapper.joinedMembers()...)
	return append(all, c.newcomers.list()...) // Last: what the group says comes first.
}
