package jetstream

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cleatkv/cleat/internal/api"
)

func TestLeaseHeadersAreAdmitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.request("$JS.API.STREAM.CREATE.KV_B", "",
			`{"name":"KV_B","subjects":["$KV.B.>"],"max_msgs_per_subject":1,"allow_direct":true,"metadata":{"cleat.ephemeral":"m.>"}}`)
		granted := s.request("$JS.API.CLEAT.LEASE.GRANT.B", "", `{"ttl":3600000000000}`).data
		_, id, _ := strings.Cut(granted, `"id":"`)
		id, _, _ = strings.Cut(id, `"`)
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
