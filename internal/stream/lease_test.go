package stream

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
)

// values lists the keys whose newest revision is not a marker.
func (w *world) values(keys ...string) (live []string) {
	for _, key := range keys {
		m, ok, err := w.s.Last(key)
		if err != nil {
			w.t.Fatal(err)
		}
		if ok && !header.IsMarker(m.Header) {
			live = append(live, key)
		}
	}
	return live
}

// TestLeasesAgainstModel compares the keys that a lease takes with it against a map, under random commands and restarts.
func TestLeasesAgainstModel(t *testing.T) {
	keys := []string{"a.0", "a.1", "a.2", "a.3"}
	ids := []string{api.LeaseID(1, time.Second), api.LeaseID(2, time.Minute), api.SessionID(3, 4)}
	for seed := range uint64(20) {
		rnd, w := rand.New(rand.NewPCG(seed, 0)), newWorld(t)
		w.bucket(true, func(c *api.StreamConfig) {
			c.MaxMsgsPerSubject, c.SubjectDeleteMarkerTTL = int64(1+seed%2*4), time.Duration(seed/2%2)*time.Second
		})
		granted, owner := map[string]bool{}, map[string]string{} // owner has every live key
		for step := range 200 {
			w.now += 300 * time.Millisecond
			key, n := keys[rnd.IntN(len(keys))], rnd.IntN(len(ids))
			id, session := ids[n], n == 2
			header := api.HeaderLease + ": " + id
			if session {
				header = api.HeaderSession + ": " + id
			}
			switch rnd.IntN(10) {
			case 0:
				w.apply(EncodeLeases(KindLeaseGrant, id))
				granted[id] = !session
			case 1:
				w.apply(EncodeLeases(KindLeaseExpire, id))
				delete(granted, id)
				for _, key := range keys {
					if owner[key] == id {
						delete(owner, key)
					}
				}
			case 2:
				w.write(key, "")
				owner[key] = ""
			case 3:
				w.write(key, "KV-Operation: DEL")
				delete(owner, key)
			case 4:
				w.apply(EncodePurge(&Purge{Filter: key}))
				delete(owner, key)
			case 5:
				w.apply(EncodeExpire(), EncodeLeases(KindLeaseTakeover))
				w.restart()
			default:
				command := AppendPublish(nil, key, headerLines(header), nil)
				if step%2 == 0 {
					command = EncodeBatch(AppendMember(nil, key, headerLines(header), nil))
				}
				if r := w.apply(command)[0]; (r.Err == nil) != (session || granted[id]) {
					t.Fatalf("seed %d, step %d: write with %s: %v", seed, step, id, r.Err)
				} else if r.Err == nil {
					owner[key] = id
				}
			}
			want := slices.DeleteFunc(slices.Clone(keys), func(key string) bool { _, ok := owner[key]; return !ok })
			if got := w.values(keys...); !slices.Equal(got, want) {
				t.Fatalf("seed %d, step %d: keys %v, want %v", seed, step, got, want)
			}
			attached := len(slices.DeleteFunc(want, func(key string) bool { return owner[key] != id }))
			if l, ok := w.s.Leases().Get(id); l.Keys != attached || ok != (granted[id] || attached > 0) {
				t.Fatalf("seed %d, step %d: lease %s exists: %v, with %d keys, want %d", seed, step, id, ok, l.Keys, attached)
			}
		}
	}
}

func TestLeaseHeaderInEarlierFormat(t *testing.T) {
	w, header := newWorld(t), api.HeaderLease+": "+api.LeaseID(1, time.Second)
	w.bucket(false, func(*api.StreamConfig) {})
	if r := w.write("a.k", header); r.Err != nil {
		t.Fatalf("a log of an earlier format must replay unchanged: %v", r.Err)
	}
	w.apply(EncodeLeases(KindLeasesOn))
	w.restart()
	if r := w.write("a.k", header); r.Err == nil || !errors.Is(r.Err, api.ErrLeaseNotFound) {
		t.Fatalf("got %v, want lease not found", r.Err)
	}
}

func TestRestoreRebuildsLeases(t *testing.T) {
	w, live, ended := newWorld(t), api.LeaseID(1, time.Minute), api.LeaseID(2, time.Minute)
	w.bucket(true, func(c *api.StreamConfig) { c.Metadata = map[string]string{api.MetadataRestoring: "true"} })
	for i, m := range [][2]string{
		{"a.live", "Cleat-Lease: " + live}, {"a.ended", "Cleat-Lease: " + ended}, {"a.ended", "KV-Operation: DEL"}, {"a.plain", "Cleat-Lease: x"},
	} {
		w.apply(AppendRestored(nil, &Restored{Prev: uint64(i), Seq: uint64(i + 1), Time: 1, Subject: m[0], Header: headerLines(m[1])}))
	}
	w.bucket(true, func(*api.StreamConfig) {})
	if got := w.s.Leases().Append(nil); len(got) != 1 || got[0].ID != live || got[0].TTL != time.Minute {
		t.Fatalf("restored leases: %+v", got)
	}
	w.apply(EncodeLeases(KindLeaseRevoke, live))
	if got := w.values("a.live", "a.ended", "a.plain"); fmt.Sprint(got) != "[a.plain]" {
		t.Fatalf("keys after the revocation: %v", got)
	}
}

func TestSessionHeaderIsNotPartOfTheValue(t *testing.T) {
	w := newWorld(t)
	w.bucket(true, func(c *api.StreamConfig) { c.MaxMsgSize = 8 })
	header := headerLines(api.HeaderSession + ": " + api.SessionID(1, 2))
	for size, fits := range map[int]bool{8: true, 9: false} {
		if r := w.apply(AppendPublish(nil, "a.k", header, []byte(strings.Repeat("v", size))))[0]; (r.Err == nil) != fits {
			t.Errorf("%d bytes: %v", size, r.Err)
		}
	}
}
