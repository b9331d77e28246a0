package stream

import (
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage/memory"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// exampleCommands returns at least one command of every kind.
func exampleCommands() [][]byte {
	const key, lease = "$KV.b.k", "00000000000000ff-10s"
	hdr, value := []byte("NATS/1.0\r\nNats-Msg-Id: 1\r\n\r\n"), []byte("v")
	member := AppendMember(nil, key, hdr, value)
	mirrored := &Mirrored{Origin: 1, Prev: 2, Seq: 3, Time: 4, Subject: key, Header: hdr, Data: value}
	purge, some := &Purge{Filter: key, Seq: 1, Keep: 2}, &Purge{Filter: key, Seq: 1, Most: 2, After: "a"}
	return [][]byte{
		AppendPublish(nil, key, hdr, value),
		EncodeDelete(&Delete{Seq: 1, Erase: true}),
		EncodePurge(purge),
		EncodeConfigure(&Configure{Config: api.StreamConfig{Name: "KV_b"}, Revision: 1, Created: 2}),
		EncodeExpire(),
		EncodeConsumer(KindConsumer, (&consumer.Create{Config: api.ConsumerConfig{Name: "c"}}).Encode()),
		EncodeConsumer(KindConsumerGone, (&consumer.Gone{Name: "c"}).Encode()),
		EncodeConsumer(KindConsumerState, consumer.EncodeState("c", 1, nil)),
		AppendCopied(nil, &Copied{Source: "s", Origin: 1, Prev: 2, Seq: 3, Subject: key, Header: hdr, Data: value}),
		AppendMirrored(nil, mirrored),
		EncodePurge(some),
		EncodeCompare(),
		AppendRestored(nil, &Restored{Prev: 1, Seq: SeqMax + 1, Time: 3, Subject: key, Header: hdr, Data: value}),
		AppendRestoredExact(nil, &Restored{Prev: 1, Seq: 2, Time: 3, Subject: key, Data: value}, 4, true),
		EncodeBatch(member),
		EncodeScheduled(&Scheduled{Schedule: Schedule{Subject: key, Seq: 1}, Fire: true, Next: 2, BytesMax: 3}),
		EncodeFast(true, member),
		EncodeTrial(key, hdr, value),
		AppendMirroredMember(nil, mirrored),
		AppendMirroredRemovals(nil, 3, []api.KeyRemoval{{Subject: key, Seq: 2, Purged: true}}),
		EncodePurge(&Purge{Seq: 1, Most: 2, Ahead: true}),
		EncodeLogTime(1),
		EncodeExpireNewest(key),
		EncodeLeases(KindLeasesOn),
		EncodeLeases(KindLeaseGrant, lease),
		EncodeLeases(KindLeaseRevoke, lease),
		EncodeLeases(KindLeaseExpire, lease),
		EncodeLeases(KindLeaseTakeover),
		EncodeLeases(KindLeaseRenewed, lease),
		EncodeSessionBind([]Lease{{ID: "s", Conn: 1, Since: 2}}),
		EncodeDeleteKeys(some, []byte("NATS/1.0\r\nKV-Operation: DEL\r\n\r\n")),
		EncodeDeleteKeys(some, hdr),
		(&Revocation{ID: lease, Scope: "s", Writer: "w", Message: "m"}).Encode(),
		EncodeBareBatch(member),
		{byte(KindCompact), byte(CompactBySetting), 1},
		EncodeKeyPurge(purge, EncodePurge(purge)),
		EncodeExpireSome(1),
		EncodeTrackVanished(),
		EncodeWindowStep(256),
		EncodeStepBytes(256),
		(&Branch{History: api.History{ID: "h", Cause: api.CauseRepair}, Created: 1, Jump: 2, Term: 3}).Encode(),
		EncodeRetire(2, true),
		(&Follow{Source: "s", Origin: 1, Prev: 2, Seq: 3}).Encode(),
		EncodeAdoptLeases(),
		EncodeRecordedPurge("w", EncodePurge(purge)),
		EncodeAuditedPurge(purge, "w"),
		EncodeTxn([][]byte{AppendMember(nil, "$KV.b.c", nil, []byte("1"))}, [][]byte{member}),
		(&Acquire{Subject: key, ID: "i", Lease: lease, Value: "v", Writer: "w", Try: true, Epoch: "e", HolderTTL: 1, Delay: 2}).Encode(false),
		(&Release{Subject: key, ID: "i", Writer: "w", Abandon: lease}).Encode(false),
		(&Acquire{Subject: key, ID: "i", Lease: lease, Value: "v"}).Encode(true),
		(&Release{Subject: key, ID: "i", Writer: "w", Abandon: lease, Scope: "s", Token: 2, Final: true}).Encode(true),
		EncodeLockSweep(),
		EncodeIncrement(key, nil, -2),
		EncodeKeyEnd(5),
		EncodeOrigin("s", Origin{Rules: api.OriginRules{KeyEndFrom: 1, KeyTTLs: true, KeepTTL: true, MarkerTTL: 2, MaxAge: 3, History: 4}, CatchUp: 5}),
		AppendMirrored(nil, &Mirrored{Origin: 1, Prev: 2, Seq: 3, Time: 4, Subject: key, Data: value, Timed: true, Expires: 5}),
		{byte(KindCountAllowance)},
		withUndoBudget(1, EncodeExpire()),
		EncodeTouch(key, nil, true),
		EncodeShortTTLs(),
		Outage{TTL: 1, First: 2, Written: 3}.Encode(),
		EncodeTimedIncrement(key, nil, -2, api.IncrementOptions{KeepExpiry: true, MustExist: true}),
	}
}

// The golden file is only ever extended, because its commands are in the logs of released servers.
func TestKindsKeepTheirEncodingAndRules(t *testing.T) {
	golden, err := os.ReadFile("testdata/kinds.golden")
	if err != nil {
		t.Fatal(err)
	}
	s, err := Open(memory.New(), replica.Entry{})
	if err != nil {
		t.Fatal(err)
	}
	cfg := api.StreamConfig{Name: "KV_b", DuplicateWindow: 1, Mirror: &api.StreamSource{Name: "o"}}
	s.settings.Store(&settings{Configure: Configure{Config: cfg}})
	for _, command := range exampleCommands() {
		p := &Proposal{Encoded: command}
		var keys []string
		all := ReadScope{s}.Affects(command, func(key []byte) { keys = append(keys, string(key)) })
		line := fmt.Sprintf("%d stores=%t size=%d growth=%d auxiliary=%d valid=%t affects=%v all=%t %+q\n",
			command[0], p.Stores(), p.Size(), s.Growth(p), s.AuxiliaryGrowth(p, &cfg), p.Check(&cfg) == nil, keys, all, command)
		if !strings.Contains(string(golden), line) {
			t.Errorf("not in the golden file: %s", line)
		}
	}
}

// No verdict depends on these answers, so their lines in the golden file may change. The bucket has one large value, on a lease.
func TestKindsSayWhatTheyRemove(t *testing.T) {
	const key, lease, size = "$KV.b.k", "00000000000000ff-10s", StepBytes + 1
	golden, err := os.ReadFile("testdata/kinds.golden")
	must(t, err)
	w := newStepWorld(t, "memory", retainConfig(1, "1h"))
	w.configure()
	w.apply(EncodeLeases(KindLeaseGrant, lease), AppendPublish(nil, key, header.Add(nil, api.HeaderLease, lease), make([]byte, size)))
	purge := &Purge{Filter: key}
	for _, command := range append(exampleCommands(),
		EncodeRecordedPurge("w", EncodeKeyPurge(purge, EncodePurge(purge))),
		withUndoBudget(1, EncodeLeases(KindLeaseExpire, lease)),
		EncodeExpireSome(0),
	) {
		p := &Proposal{Encoded: command}
		copies := w.s.Copies(p, 0, math.MaxInt64).Bytes
		line := fmt.Sprintf("\n%s urgency=%s displaced=%d copies=%d %+.24q\n",
			p.Kind(), urgencyNames[p.Urgency()], w.s.Displaced(p)/size, copies/size, command)
		if !strings.Contains(string(golden), line) {
			t.Errorf("not in the golden file: %s", line)
		}
	}
}

var urgencyNames = map[Urgency]string{Immediate: "immediate", Deferrable: "deferrable", Refusable: "refusable"}

// A server of 0.13, which runs at format 18, cannot apply a kind that was added after it.
func TestKindsAfterTouchNeedFormat19(t *testing.T) {
	for n, row := range kinds {
		if kind := Kind(n); kind > KindTouch && row.name != "" && kind.Format() < 19 {
			t.Errorf("%s needs only format %d", kind, kind.Format())
		}
	}
}

func TestEveryKindHasARowAnExampleAndDocumentation(t *testing.T) {
	source, err := os.ReadFile("kinds.go")
	if err != nil {
		t.Fatal(err)
	}
	page, err := os.ReadFile("../../docs/dev/peer-protocol.md")
	if err != nil {
		t.Fatal(err)
	}
	declared := map[Kind]string{}
	for _, m := range regexp.MustCompile(`Kind(\w+) +Kind = (\d+)`).FindAllStringSubmatch(string(source), -1) {
		n, _ := strconv.Atoi(m[2])
		declared[Kind(n)] = m[1]
	}
	for n, row := range kinds {
		switch kind := Kind(n); {
		case row.name != declared[kind]:
			t.Errorf("kind %d is declared as %q, but its row is %q", n, declared[kind], row.name)
		case row.name == "":
		case row.apply == nil, kind > KindRestored && row.format == 0:
			t.Errorf("%s lacks an apply function or a format", kind)
		case !slices.ContainsFunc(exampleCommands(), func(c []byte) bool { return Kind(c[0]) == kind }):
			t.Errorf("%s has no example", kind)
		case !regexp.MustCompile(fmt.Sprintf(`(?m)^\|[^|]*\b%d\b[^|]*\|[^|]*\b%s\b`, n, kind)).Match(page):
			t.Errorf("%s is not in peer-protocol.md", kind)
		}
	}
}
