package jetstream

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
)

func TestLeaseHeadersAreAdmitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.request("$JS.API.STREAM.CREATE.KV_B", "",
			`{"name":"KV_B","subjects":["$KV.B.>"],"max_msgs_per_subject":1,"allow_direct":true,"metadata":{"cleat.ephemeral":"m.>"}}`)
		id := s.grant()
		u, forged := s.user("$G", []string{"$KV.B.>"}, nil), api.SessionID(1, 2)
		for i, c := range []struct {
			key, header string
			want        *api.Error
			session     bool // the stored header names one
		}{
			{"k", "Cleat-Lease: " + id, nil, false},
			{"k", "Cleat-Lease: 0000000000000001-10s", api.ErrLeaseNotFound, false},
			{"k", "Cleat-Lease: nonsense", api.ErrLeaseInvalid, false},
			{"k", "Cleat-Lease:|Cleat-Lease: " + id, api.ErrLeaseInvalid, false},
			{"k", "Cleat-Lease: " + forged, api.ErrLeaseInvalid, false},
			{"k", "Cleat-Session:|Cleat-Session: " + forged, nil, false},
			{"m.a", "Cleat-Session: " + forged, nil, true},
			{"m.a", "Cleat-Lease: " + id, nil, false},
			{"m.a", "KV-Operation: DEL", nil, false},
		} {
			got := u.code(t, "$KV.B."+c.key, block(c.header), "")
			stored := s.request("$JS.API.DIRECT.GET.KV_B.$KV.B."+c.key, "", "").header
			if got != codeOf(c.want) || strings.Contains(stored, forged) || strings.Contains(stored, api.HeaderSession) != c.session {
				t.Errorf("case %d, %q: error %d, want %v; stored %q", i, c.header, got, c.want, stored)
			}
		}
	})
}

func TestLeaseEndCannotBeForged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.create(leaseBucket)
		u := s.user("$G", nil, nil)
		for _, forged := range []string{"Cleat-Lease-End: expired", "cleat-lease-end: expired", "A: b|Cleat-Lease-End : expired|Cleat-Lease-End: expired"} {
			got := u.code(t, "$KV.B.k", block("KV-Operation: DEL|"+forged), "")
			if stored := s.stored("k"); got != 0 || strings.Contains(stored, "expired") || !strings.Contains(stored, "KV-Operation: DEL") {
				t.Errorf("%q: error %d, stored %q", forged, got, stored)
			}
		}
	})
}

const leaseBucket = `{"name":"KV_B","subjects":["$KV.B.>"],"max_msgs_per_subject":1,"allow_direct":true,"allow_atomic":true,` +
	`"metadata":{"cleat.audit":"true"}}`

// stored returns the header of a key in bucket B.
func (s *server) stored(key string) string {
	return s.request("$JS.API.DIRECT.GET.KV_B.$KV.B."+key, "", "").header
}

func (s *server) grant() string {
	_, id, _ := strings.Cut(s.request("$JS.API.CLEAT.LEASE.GRANT.B", "", `{"ttl":3600000000000}`).data, `"id":"`)
	id, _, _ = strings.Cut(id, `"`)
	return id
}

// TestLeasePermissions has users who may write the keys below "a" and nothing else, each by other rules.
func TestLeasePermissions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, func(o *Options) {
			o.Account = func(name string) (api.AccountLimits, bool) { return api.Unlimited, name == "$G" } // The others import its API.
		})
		s.create(leaseBucket)
		const requests = "$JS.API.CLEAT.LEASE."
		imports := func(keys string) broker.Sharing {
			return broker.Sharing{Imports: []broker.Import{{Service: true, Account: "$G", Subject: requests + ">"}, {Service: true, Account: "$G", Subject: keys}}}
		}
		if err := s.opts.Broker.Share(map[string]broker.Sharing{
			"$G": {Exports: []broker.Export{{Service: true, Subject: "$KV.>"}, {Service: true, Subject: requests + ">"}}}, "PART": imports("$KV.B.a.>"), "ALL": imports("$KV.>"),
		}); err != nil {
			t.Fatal(err)
		}
		admin := s.user("$G", nil, nil)
		for name, u := range map[string]*user{
			"allow":           s.user("$G", []string{"$KV.*.a.>", requests + ">"}, nil),
			"deny":            s.user("$G", nil, []string{"$KV.B.b.*"}),
			"import":          s.user("PART", nil, nil),
			"import and deny": s.user("ALL", nil, []string{"$KV.B.b.*"}),
		} {
			own, other := s.grant(), s.grant()
			expect := func(u *user, subj, header, body string, want *api.Error) {
				t.Helper()
				if got := u.code(t, subj, header, body); got != codeOf(want) {
					t.Errorf("%s: %s %q: error %d, want %v", name, subj, header, got, want)
				}
			}
			attach := func(id string) string { return block("Cleat-Lease: " + id) }
			expect(u, "$KV.B.a.1", attach(own), "v", nil)
			if stored := s.stored("a.1"); !strings.Contains(stored, "Cleat-Lease: "+own+"\r\n") {
				t.Errorf("%s: stored %q", name, stored)
			}
			expect(admin, "$KV.B.b.1", attach(other), "v", nil)
			expect(u, "$KV.B.a.2", attach(other), "v", api.ErrLeaseUseDenied)
			expect(u, "$KV.B.a.2", block("Cleat-Scope: +>|Cleat-Lease: "+other+"|Nats-Batch-Id: x|Nats-Batch-Sequence: 1|Nats-Batch-Commit: 1"), "v", api.ErrLeaseUseDenied)
			expect(u, requests+"RENEW.B."+other, "", "", api.ErrLeaseUseDenied)
			expect(u, requests+"REVOKE.B."+other, block("Cleat-Scope: +>"), "", api.ErrLeaseRevokeDenied)

			// A key that the administrator attaches blocks only the revocation.
			expect(admin, "$KV.B.b.2", attach(own), "v", nil)
			expect(u, requests+"RENEW.B."+own, "", "", nil)
			expect(u, "$KV.B.a.2", attach(own), "v", nil)
			expect(u, requests+"REVOKE.B."+own, "", "", api.ErrLeaseRevokeDenied)
			expect(admin, "$KV.B.b.2", "", "v", nil)
			expect(u, requests+"REVOKE.B."+own, "", `{"message":"a\nb"}`, api.ErrLeaseInvalid)
			expect(u, requests+"REVOKE.B."+own, "", `{"message":"done"}`, nil)
			for _, want := range []string{`"user":"u"`, "Cleat-Message: done", "Cleat-Lease-End: revoked"} {
				if stored := s.stored("a.2"); !strings.Contains(stored, want) {
					t.Errorf("%s: the marker lacks %s: %q", name, want, stored)
				}
			}
			if stored := s.stored("b.1") + s.stored("b.2"); strings.Contains(stored, "DEL") {
				t.Errorf("%s: another user's key was deleted: %q", name, stored)
			}
		}
	})
}

// TestRenewalsInSequenceAreNotGathered guards the client that renews many leases one after another.
func TestRenewalsInSequenceAreNotGathered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.create(leaseBucket)
		id, began := s.grant(), time.Now()
		for range 500 {
			if reply := s.request("$JS.API.CLEAT.LEASE.RENEW.B."+id, "", "").data; !strings.Contains(reply, id) {
				t.Fatal(reply)
			}
		}
		if took := time.Since(began); took > gatherMax {
			t.Errorf("the renewals waited for %s", took)
		}
	})
}
