package stream

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// commandGenerator draws commands of one kind.
type commandGenerator struct {
	weight int
	roles  streamRole
	draw   func(g *logGenerator) []byte
}

// ungeneratedKinds gives the reason for each kind that has no generator.
var ungeneratedKinds = map[Kind]string{
	KindAuditedPurge: "it occurs only inside a KindKeyPurge, whose generator draws it",
}

var commandGenerators = map[Kind]commandGenerator{
	KindPublish:   {120, roleWritable, func(g *logGenerator) []byte { return AppendPublish(nil, g.key(), g.putHeader(), g.value()) }},
	KindTrial:     {1, roleWritable, func(g *logGenerator) []byte { return EncodeTrial(g.key(), g.putHeader(), g.value()) }},
	KindIncrement: {3, roleWritable, func(g *logGenerator) []byte { return EncodeIncrement(g.key(), nil, g.Int64N(9)-4) }},
	KindTimedIncrement: {5, roleWritable, func(g *logGenerator) []byte {
		options := api.IncrementOptions{KeepExpiry: !g.oneIn(4), MustExist: g.oneIn(3)}
		return EncodeTimedIncrement(g.key(), oneOf(g, nil, header.Add(nil, header.TTL, "3s")), g.Int64N(9)-4, options)
	}},
	KindTouch: {6, roleWritable, func(g *logGenerator) []byte {
		return EncodeTouch(g.key(), oneOf(g, nil, header.Add(nil, header.TTL, "3s")), g.oneIn(2))
	}},
	KindBatch:     {2, roleWritable, func(g *logGenerator) []byte { return EncodeBatch(g.members()) }},
	KindBareBatch: {2, roleWritable, func(g *logGenerator) []byte { return EncodeBareBatch(g.members()) }},
	KindFast:      {1, roleWritable, func(g *logGenerator) []byte { return EncodeFast(g.oneIn(2), g.members()) }},
	KindTxn: {5, roleWritable, func(g *logGenerator) []byte {
		key := g.key()
		condition := oneOf(g, api.Absent, fmt.Sprint(g.revisionOf(key)), fmt.Sprint(api.NoPutsAfter, g.revision()))
		return EncodeTxn([][]byte{AppendMember(nil, key, nil, []byte(condition))}, [][]byte{g.members()})
	}},
	KindScheduled: {8, rolePlain, func(g *logGenerator) []byte {
		due, _ := g.s.DueSchedules(g.now, 100)
		next := oneOf(g, 0, g.now+int64(time.Second))
		return EncodeScheduled(&Scheduled{Schedule: oneOf(g, append(due, Schedule{Subject: g.key()})...), Fire: g.oneIn(2), Next: next, BytesMax: 300})
	}},

	KindExpire:       {1, roleAny, func(*logGenerator) []byte { return EncodeExpire() }},
	KindExpireSome:   {16, roleAny, func(g *logGenerator) []byte { return EncodeExpireSome(1 + g.Uint64N(5)) }},
	KindExpireNewest: {8, roleAny, func(g *logGenerator) []byte { return EncodeExpireNewest(g.filter()) }},
	KindDelete:       {2, roleAny, func(g *logGenerator) []byte { return EncodeDelete(&Delete{Seq: g.revision(), Erase: g.oneIn(2)}) }},
	KindPurge:        {1, roleAny, func(g *logGenerator) []byte { return EncodePurge(&Purge{Filter: g.filter(), Keep: g.Uint64N(3)}) }},
	KindPurgeSome:    {2, roleAny, func(g *logGenerator) []byte { return EncodePurge(g.step()) }},
	KindPurgeAhead: {1, rolePlain, func(g *logGenerator) []byte {
		return EncodePurge(&Purge{Seq: g.last + 3, Most: 1 + g.Uint64N(30), Ahead: true})
	}},
	KindUndoBudget: {12, roleKV, func(g *logGenerator) []byte {
		removal := oneOf(g, EncodeExpire(), EncodeExpireNewest(g.filter()), EncodeDelete(&Delete{Seq: g.revision()}))
		if g.role&roleLeasable != 0 && g.oneIn(3) {
			removal = EncodeLeases(KindLeaseExpire, g.lease())
		}
		return withUndoBudget(oneOf[int64](g, 0, 100, 400), removal)
	}},
	KindRecordedPurge: {1, roleKV, func(g *logGenerator) []byte { return EncodeRecordedPurge(generatedWriter, EncodePurge(g.step())) }},
	KindKeyPurge: {3, roleKV, func(g *logGenerator) []byte {
		p := &Purge{Filter: g.key()}
		if g.config.Audits() && g.role&roleWritable != 0 {
			return EncodeKeyPurge(p, EncodeAuditedPurge(p, generatedWriter))
		}
		p.Keep = g.Uint64N(2)
		return EncodeKeyPurge(p, EncodePurge(p))
	}},
	KindDeleteKeys: {3, roleLeasable, func(g *logGenerator) []byte {
		return EncodeDeleteKeys(g.step(), []byte(oneOf(g, delHeader, purgeHeader)))
	}},
	KindCompact: {4, roleKV, func(g *logGenerator) []byte {
		mode := oneOf(g, CompactBySetting, CompactOnRequest)
		return append(binary.AppendUvarint([]byte{byte(KindCompact), byte(mode)}, max(g.revisionOf(g.key()), 1)), 1, 1, 2)
	}},

	KindLeasesOn:      {1, roleLeasable, func(*logGenerator) []byte { return EncodeLeases(KindLeasesOn) }},
	KindLeaseTakeover: {1, roleLeasable, func(*logGenerator) []byte { return EncodeLeases(KindLeaseTakeover) }},
	KindLeaseGrant:    {5, roleLeasable, func(g *logGenerator) []byte { return EncodeLeases(KindLeaseGrant, g.leaseID()) }},
	KindLeaseRevoke:   {1, roleLeasable, func(g *logGenerator) []byte { return EncodeLeases(KindLeaseRevoke, g.lease()) }},
	KindLeaseExpire:   {2, roleLeasable, func(g *logGenerator) []byte { return EncodeLeases(KindLeaseExpire, g.lease(), g.lease()) }},
	KindLeaseRenewed:  {1, roleLeasable, func(g *logGenerator) []byte { return EncodeLeases(KindLeaseRenewed, g.lease()) }},
	KindLeaseRevokeAs: {1, roleLeasable, func(g *logGenerator) []byte {
		return (&Revocation{ID: g.lease(), Writer: generatedWriter, Message: "don’t"}).Encode()
	}},
	KindSessionBind: {1, roleLeasable, func(g *logGenerator) []byte {
		return EncodeSessionBind([]Lease{{ID: generatedSession, Conn: g.Uint64N(3), Since: g.now}})
	}},
	KindLockAcquire: {2, roleLeasable, func(g *logGenerator) []byte { return g.acquire().Encode(false) }},
	KindSafeAcquire: {4, roleLeasable, func(g *logGenerator) []byte { return g.acquire().Encode(true) }},
	KindLockRelease: {2, roleLeasable, func(g *logGenerator) []byte { return g.release().Encode(false) }},
	KindSafeRelease: {4, roleLeasable, func(g *logGenerator) []byte { return g.release().Encode(true) }},
	KindLockSweep:   {1, roleLeasable, func(*logGenerator) []byte { return EncodeLockSweep() }},

	KindMirrored:      {30, roleMirror, func(g *logGenerator) []byte { return AppendMirrored(nil, g.mirrored(false)) }},
	KindMirroredTimed: {60, roleMirror, func(g *logGenerator) []byte { return AppendMirrored(nil, g.mirrored(true)) }},
	KindMirroredBatch: {10, roleMirror, func(g *logGenerator) []byte {
		return AppendMirroredMember(AppendMirroredMember(nil, g.mirrored(false)), g.mirrored(g.allows(KindMirroredTimed)))
	}},
	KindMirroredRemovals: {6, roleMirror, func(g *logGenerator) []byte { return AppendMirroredRemovals(nil, g.last, g.removals()) }},
	KindCopied: {120, roleSource, func(g *logGenerator) []byte {
		m := storage.Message{Seq: g.position + 1 + g.Uint64N(2), Subject: g.key(), Header: g.storedHeader()}
		c := &Copied{Source: generatedOrigin.Key(), Origin: 1, Prev: g.position, Seq: m.Seq, Subject: m.Subject, Data: g.value()}
		c.Header, g.position = HeaderOfCopy(&m, c.Source), m.Seq
		return AppendCopied(nil, c)
	}},
	KindFollow: {1, roleMirror | roleSource, func(g *logGenerator) []byte {
		f := &Follow{Source: generatedOrigin.Key(), Origin: 1, Prev: g.position, Seq: g.position, Followed: Followed{Since: g.revision()}}
		if g.role == roleMirror {
			f.Prev = g.last
		}
		return f.Encode()
	}},
	KindOutage: {1, roleMirror, func(g *logGenerator) []byte { return Outage{TTL: time.Second, First: g.last}.Encode() }},
	KindOrigin: {3, roleMirror | roleSource | roleRestoring, func(g *logGenerator) []byte {
		rules := api.OriginRules{KeyEndFrom: g.Uint64N(3), KeyTTLs: g.oneIn(2), KeepTTL: g.oneIn(2), MarkerTTL: oneOf(g, 0, time.Second), History: 3}
		return EncodeOrigin(generatedOrigin.Key(), Origin{Rules: rules, CatchUp: oneOf(g, 0, g.last+10)})
	}},
	KindRestored: {40, roleRestoring, func(g *logGenerator) []byte { return AppendRestored(nil, g.restored()) }},
	KindRestoredExact: {60, roleRestoring, func(g *logGenerator) []byte {
		return AppendRestoredExact(nil, g.restored(), g.deadline(), g.oneIn(2))
	}},
	KindCountAllowance: {2, roleKV, func(*logGenerator) []byte { return []byte{byte(KindCountAllowance)} }},
	KindAdoptLeases:    {3, roleBucket, func(*logGenerator) []byte { return EncodeAdoptLeases() }},

	KindConsumer: {2, roleWritable, func(g *logGenerator) []byte {
		c := api.ConsumerConfig{Name: oneOf(g, "c", "d"), FilterSubject: g.filter(), AckPolicy: api.AckExplicit}
		return EncodeConsumer(KindConsumer, (&consumer.Create{Config: c, Created: 1, Sweep: true}).Encode())
	}},
	KindConsumerGone: {1, roleWritable, func(g *logGenerator) []byte {
		return EncodeConsumer(KindConsumerGone, (&consumer.Gone{Name: oneOf(g, "c", "d")}).Encode())
	}},
	// The journal is empty, because only package consumer can write one, and it tests their replay.
	KindConsumerState: {1, roleWritable, func(*logGenerator) []byte {
		return EncodeConsumer(KindConsumerState, consumer.EncodeState("c", 1, nil))
	}},

	KindConfigure:     {2, roleAny, (*logGenerator).configure},
	KindCompare:       {1, roleAny, func(*logGenerator) []byte { return EncodeCompare() }},
	KindLogTime:       {2, roleAny, func(g *logGenerator) []byte { return EncodeLogTime(g.Int64N(5)) }},
	KindTrackVanished: {1, roleKV, func(*logGenerator) []byte { return EncodeTrackVanished() }},
	KindWindowStep:    {1, roleKV, func(g *logGenerator) []byte { return EncodeWindowStep(oneOf[uint64](g, 4, 256)) }},
	KindStepBytes:     {1, roleAny, func(g *logGenerator) []byte { return EncodeStepBytes(g.stepBytes()) }},
	KindShortTTLs:     {1, roleKV, func(*logGenerator) []byte { return EncodeShortTTLs() }},
	KindKeyEnd:        {1, roleKV, func(g *logGenerator) []byte { return EncodeKeyEnd(g.Uint64N(3)) }},
	KindRetire:        {1, roleAny, func(g *logGenerator) []byte { return EncodeRetire(2, g.oneIn(2) && !g.s.Retired()) }},
	KindBranch:        {1, roleBucket, func(g *logGenerator) []byte { return g.branch(api.CauseRepair).Encode() }},
}

const generatedWriter = `{"user":"jürgen"}`

var (
	generatedOrigin  = &api.StreamSource{Name: "KV_o"}
	generatedSession = api.SessionID(3, 4)
)

func (g *logGenerator) key() string { return fmt.Sprintf("$KV.b.%c.%d", 'a'+g.IntN(2), g.IntN(5)) }

func (g *logGenerator) filter() string { return oneOf(g, g.key(), g.key(), "$KV.b.a.*", "$KV.b.>") }

// revision returns one of the recent revisions, which may be gone.
func (g *logGenerator) revision() uint64 { return g.last - min(g.last, g.Uint64N(20)) }

func (g *logGenerator) revisionOf(key string) uint64 {
	state, _ := g.s.engine.Subject(key)
	return state.Last
}

func (g *logGenerator) value() []byte {
	return fmt.Appendf(nil, "%0*d", oneOf(g, 1, 1, 8, 40, 90, 300), g.IntN(10))
}

func (g *logGenerator) deadline() int64 {
	return oneOf(g, 0, storage.NeverExpires, g.now+int64(time.Second), g.now+int64(3*time.Second))
}

// storedHeader returns a header that a revision of any bucket could have.
func (g *logGenerator) storedHeader() []byte {
	ttl, purge := fmt.Sprintf("%s: %ds", header.TTL, 1+g.IntN(3)), "KV-Operation: PURGE|Nats-Rollup: sub"
	block := headerLines(oneOf(g, "", "", "", ttl, ttl, ttl, ttl, ttl, header.TTL+": never", deleteLine, purge, purge+"|"+ttl,
		api.HeaderLease+": "+g.leaseID(), api.HeaderSession+": "+generatedSession))
	if g.config.Audits() {
		block = header.Add(block, api.HeaderWriter, generatedWriter)
	}
	return block
}

func (g *logGenerator) putHeader() []byte {
	switch {
	case g.oneIn(6):
		return randomHeader(g.Rand)
	case g.role == rolePlain && g.oneIn(4):
		return headerBlock(header.Schedule, "@every 1s", header.ScheduleTarget, "$KV.b.target")
	}
	return g.storedHeader()
}

func (g *logGenerator) members() (b []byte) {
	for range 1 + g.IntN(3) {
		b = AppendMember(b, g.key(), g.storedHeader(), g.value())
	}
	return b
}

// step returns one step of a purge or a delete by filter.
func (g *logGenerator) step() *Purge {
	return &Purge{Filter: g.filter(), Seq: oneOf(g, 0, g.revision()), Most: 1 + g.Uint64N(6), After: oneOf(g, "", g.key())}
}

func (g *logGenerator) leaseID() string { return api.LeaseID(1+g.Uint64N(2), time.Second) }

// lease returns the id of a lease, a session or a lock's contender.
func (g *logGenerator) lease() string {
	q := g.release()
	if status, _ := g.s.Locks().Status(q.Subject, q.ID); status.Lease != "" {
		return status.Lease
	}
	return oneOf(g, g.leaseID(), generatedSession)
}

func (g *logGenerator) acquire() *Acquire {
	q := g.release()
	return &Acquire{Subject: q.Subject, ID: q.ID, Lease: api.LeaseID(g.Uint64(), 2*time.Second), Value: q.ID, Try: g.oneIn(4)}
}

func (g *logGenerator) release() *Release {
	return &Release{Subject: oneOf(g, "$KV.b.lock", "$KV.b.a.0"), ID: oneOf(g, "x", "y", "z"), Final: g.oneIn(4), Force: g.oneIn(8)}
}

// mirrored returns the origin's next message. Some keep the origin's name, as across domains.
func (g *logGenerator) mirrored(timed bool) *Mirrored {
	g.now++
	m := &Mirrored{Origin: 1, Prev: g.last, Seq: g.last + 1 + g.Uint64N(2), Time: g.now, Timed: timed, Expires: g.deadline()}
	m.Subject, m.Header, m.Data = g.key(), g.storedHeader(), g.value()
	if g.oneIn(8) {
		m.Subject = oneOf(g, "", "$KV.o.moved")
	}
	g.last = m.Seq
	return m
}

func (g *logGenerator) restored() *Restored {
	m := g.mirrored(false)
	if m.Subject == "" && g.oneIn(2) {
		m.Time = TimeUnissued
	}
	return &Restored{Prev: m.Prev, Seq: m.Seq, Time: m.Time, Subject: m.Subject, Header: m.Header, Data: m.Data}
}

func (g *logGenerator) removals() (all []api.KeyRemoval) {
	for range 1 + g.IntN(3) {
		key := g.key()
		all = append(all, api.KeyRemoval{Subject: key, Seq: max(1, oneOf(g, g.revisionOf(key), g.revision())), Single: g.oneIn(3), Purged: g.oneIn(3)})
	}
	return all
}

func (g *logGenerator) branch(cause string) *Branch {
	return &Branch{History: api.History{ID: fmt.Sprint("h", g.Uint32()), Cause: cause}, Created: 1, Jump: oneOf[uint64](g, 0, 100)}
}
