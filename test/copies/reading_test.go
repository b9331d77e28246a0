package copies

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
)

const clockLayout = "15:04:05.000"

// revision is one stored message.
type revision struct {
	Subject string
	Seq     uint64
	Time    time.Time
	Data    []byte
	Hdrs    []byte
	header  nats.Header
}

func (r *revision) String() string {
	headers := strings.Join(strings.Fields(strings.TrimPrefix(string(r.Hdrs), "NATS/1.0")), " ")
	return fmt.Sprintf("#%d %s %.8q (%d bytes) %s", r.Seq, r.Time.Format(clockLayout), r.Data, len(r.Data), headers)
}

func (r *revision) isMarker() bool { return r.header.Get("KV-Operation") != "" || r.isServerMarker() }

// isServerMarker reports whether the revision records the end of a TTL or lease.
func (r *revision) isServerMarker() bool {
	return r.header.Get("Nats-Marker-Reason") != "" || r.header.Get("Cleat-Lease-End") == "expired"
}

func (r *revision) isLeased() bool {
	return r.header.Get("Cleat-Lease") != "" || r.header.Get("Cleat-Lease-End") != ""
}

func (r *revision) ttl() (ttl time.Duration, never bool) {
	return ttlOf(r.header), r.header.Get("Nats-TTL") == "never"
}

// ttlOf returns the TTL in a header, or 0.
func ttlOf(h nats.Header) time.Duration {
	ttl, err := time.ParseDuration(h.Get("Nats-TTL"))
	if err != nil {
		ttl, _ = time.ParseDuration(h.Get("Nats-TTL") + "s")
	}
	return ttl
}

// deadline is the server's answer on a key's end. The end lies between earliest and latest, which are zero if there is
// none.
type deadline struct {
	expiry           string
	earliest, latest time.Time
}

func (d deadline) String() string {
	if d.latest.IsZero() {
		return d.expiry
	}
	return fmt.Sprintf("%s %s to %s", d.expiry, d.earliest.Format(clockLayout), d.latest.Format(clockLayout))
}

// key is what a bucket answers about one key.
type key struct {
	history  []*revision
	value    string // from a get; empty if the key is missing, because the test writes no empty values
	deadline deadline
}

func (k key) newest() *revision { return k.history[len(k.history)-1] }

func (k key) String() string {
	text := fmt.Sprintf("%.8q %s", k.value, k.deadline)
	for _, r := range k.history {
		text += "\n\t\t" + r.String()
	}
	return text
}

// reading is a bucket's state at one revision.
type reading struct {
	*streamInfo
	began time.Time
	keys  map[string]key
}

// names returns the keys that either reading has.
func (r *reading) names(other *reading) []string {
	all := maps.Clone(r.keys)
	maps.Copy(all, other.keys)
	return slices.Sorted(maps.Keys(all))
}

// message returns the revision that a query selects, or nil.
func (b bucket) message(query object) (*revision, error) {
	request := apiRequest("STREAM.MSG.GET."+b.stream(), query)
	if query["last_by_subj"] != nil {
		request.Header.Set("Cleat-Expiry", "1")
	}
	var reply struct{ Message *revision }
	err := b.account.call(request, &reply)
	if errorCode(err) == codeNoMessage {
		return nil, nil
	}
	if err == nil && len(reply.Message.Hdrs) > 0 {
		reply.Message.header, err = nats.DecodeHeadersMsg(reply.Message.Hdrs)
	}
	return reply.Message, err
}

// get returns a key's value and deadline.
func (b bucket) get(subject string) (string, deadline, error) {
	sent := time.Now().UTC()
	m, err := b.message(object{"last_by_subj": subject})
	if err != nil || m == nil || m.isMarker() {
		return "", deadline{}, err
	}
	d := deadline{expiry: m.header.Get("Cleat-Expiry")}
	if left, err := time.ParseDuration(m.header.Get("Cleat-Remaining") + "s"); err == nil {
		d.earliest, d.latest = sent.Add(left), time.Now().UTC().Add(left)
	}
	return string(m.Data), d, nil
}

// read fails if the bucket changes meanwhile.
func (b bucket) read() (r *reading, err error) {
	r = &reading{began: time.Now(), keys: make(map[string]key)}
	if r.streamInfo, err = b.info(); err != nil {
		return nil, err
	}
	prefix := "$KV." + b.name + "."
	if m := r.Config.Mirror; m != nil && len(m.SubjectTransforms) == 0 {
		prefix = "$KV." + strings.TrimPrefix(m.Name, "KV_") + "."
	}
	for seq := uint64(1); ; {
		m, err := b.message(object{"seq": seq, "next_by_subj": "$KV.>"})
		if err != nil {
			return nil, err
		}
		if m == nil {
			break
		}
		name := strings.TrimPrefix(m.Subject, prefix)
		r.keys[name], seq = key{history: append(r.keys[name].history, m)}, m.Seq+1
	}
	for name, k := range r.keys {
		if k.value, k.deadline, err = b.get(prefix + name); err != nil {
			return nil, err
		}
		r.keys[name] = k
	}
	after, err := b.info()
	if err == nil && (after.State.LastSeq != r.State.LastSeq || after.State.Msgs != r.State.Msgs) {
		err = errors.New("the bucket keeps changing")
	}
	return r, err
}

// lastShortDeadline returns the latest time at which a short TTL would end one of the revisions, or the zero time.
func (r *reading) lastShortDeadline() (last time.Time) {
	for _, k := range r.keys {
		for _, m := range k.history {
			own, never := m.ttl()
			for _, ttl := range []time.Duration{own, r.Config.MaxAge} {
				if end := m.Time.Add(ttl); isShort(ttl) && !never && end.After(last) {
					last = end
				}
			}
		}
	}
	return last
}

// readSettled fails while a short TTL or lease has yet to end.
func (b bucket) readSettled() (*reading, error) {
	r, err := b.read()
	if err != nil {
		return nil, err
	}
	if last := r.lastShortDeadline(); last.After(r.began) {
		time.Sleep(time.Until(last))
		return nil, errors.New("short TTLs keep starting")
	}
	for name, k := range r.keys {
		if end := k.deadline.latest; !end.IsZero() && time.Until(end) < time.Minute {
			return nil, fmt.Errorf("%s has yet to end: %s", name, k)
		}
	}
	return r, nil
}

// leasedKeys returns the number of keys that the bucket's own leases would delete.
func (b bucket) leasedKeys() (n int, err error) {
	var reply struct{ Leases []struct{ Keys int } }
	err = b.account.call(apiRequest("CLEAT.LEASE.LIST."+b.name, nil), &reply)
	for _, l := range reply.Leases {
		n += l.Keys
	}
	return n, err
}
