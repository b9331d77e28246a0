package compat

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

// This file has the rows of the route matrix that only cleat supports.

var extensionMetadata = map[string]string{
	api.MetadataKeepTTL: "true", api.MetadataAudit: "true", api.MetadataEphemeral: "members.>", api.MetadataSessionTTL: "1s",
}

// extendedBucket is a bucket with extensionMetadata.
type extendedBucket struct {
	*routedBucket
	route kvRoute
}

// requestAPI sends a request, decodes the reply, and returns the error in it.
func requestAPI(t *testing.T, nc *nats.Conn, m *nats.Msg, reply any) *api.Error {
	t.Helper()
	answer, err := nc.RequestMsg(m, wait)
	must(t, err)
	var h api.Header
	must(t, json.Unmarshal(answer.Data, &h))
	if h.Error == nil && reply != nil {
		must(t, json.Unmarshal(answer.Data, reply))
	}
	return h.Error
}

func wantAPIError(t *testing.T, got, want *api.Error) {
	t.Helper()
	if (got == nil) != (want == nil) || got != nil && got.ErrCode != want.ErrCode {
		t.Fatalf("error %v, want %v", got, want)
	}
}

// atOrigin sends a request to the API of the bucket that takes the writes.
func (b extendedBucket) atOrigin(t *testing.T, subject, body string, reply any) *api.Error {
	t.Helper()
	prefix, _, _ := strings.Cut(b.putPrefix, "$KV.")
	return requestAPI(t, b.nc, &nats.Msg{Subject: cmp.Or(prefix, "$JS.API.") + subject, Data: []byte(body)}, reply)
}

func (b extendedBucket) lease(t *testing.T, verb, id string) *api.Error {
	t.Helper()
	return b.atOrigin(t, "CLEAT.LEASE."+verb+"."+b.route.name+"."+id, "", nil)
}

func (b extendedBucket) grant(t *testing.T) string {
	t.Helper()
	var l api.LeaseResponse
	wantAPIError(t, b.atOrigin(t, "CLEAT.LEASE.GRANT."+b.route.name, fmt.Sprintf(`{"ttl":%d}`, time.Hour), &l), nil)
	return l.ID
}

func (b extendedBucket) write(t *testing.T, key string, header nats.Header) *api.Error {
	t.Helper()
	return requestAPI(t, b.nc, &nats.Msg{Subject: b.putPrefix + key, Data: []byte("v"), Header: header}, nil)
}

// header returns the header of a key's last revision, as read through the route.
func (b extendedBucket) header(t *testing.T, key string) nats.Header {
	t.Helper()
	b.catchUp(t)
	m, err := b.nc.Request(fmt.Sprintf("%s.DIRECT.GET.KV_%s.$KV.%s.%s", cmp.Or(b.route.prefix, "$JS.API"), b.Bucket(), b.route.name, key), nil, wait)
	must(t, err)
	return m.Header
}

// page returns a page of keys as "key=value", followed by the start of the next page.
func (b extendedBucket) page(t *testing.T, filter, request string) string {
	t.Helper()
	b.catchUp(t)
	var page api.RangeResponse
	subject := fmt.Sprintf("%s.%sKV_%s.$KV.%s.%s", cmp.Or(b.route.prefix, "$JS.API"), api.RangeSubject, b.Bucket(), b.route.name, filter)
	wantAPIError(t, requestAPI(t, b.nc, &nats.Msg{Subject: subject, Data: []byte(request)}, &page), nil)
	var words []string
	for _, k := range page.Keys {
		words = append(words, k.Key+"="+string(k.Value))
	}
	return strings.Join(append(words, page.Next), " ")
}

// extensionOperations are the further rows. Each uses its own keys, and can be repeated.
var extensionOperations = []struct {
	name string
	run  func(t *testing.T, b extendedBucket)
}{
	{"kept TTL", func(t *testing.T, b extendedBucket) {
		wantAPIError(t, b.write(t, "kept", nats.Header{jetstream.MsgTTLHeader: {"1h"}}), nil)
		b.put(t, "kept", "2")
		ttl, err := time.ParseDuration(b.header(t, "kept").Get(jetstream.MsgTTLHeader))
		must(t, err)
		equal(t, "TTL", ttl, time.Hour)
	}},
	{"audit", func(t *testing.T, b extendedBucket) {
		wantAPIError(t, b.write(t, "audit", nats.Header{api.HeaderWriter: {`{"user":"forged"}`}, api.HeaderMessage: {"why"}}), nil)
		h := b.header(t, "audit")
		w := api.ParseWriter(h.Get(api.HeaderWriter))
		if overLeaf := b.route.fromEdge != b.route.atEdge; w == nil || w.User == "forged" || overLeaf != (w.Via == api.ViaLeafNode) ||
			!overLeaf && w.User != cmp.Or(b.route.user, "app") || h.Get(api.HeaderMessage) != "why" {
			t.Errorf("header %v", h)
		}
	}},
	{"lease", func(t *testing.T, b extendedBucket) {
		id := b.grant(t)
		for _, key := range []string{"lease.a", "lease.b"} {
			wantAPIError(t, b.write(t, key, nats.Header{api.HeaderLease: {id}}), nil)
		}
		if h := b.header(t, "lease.a"); h.Get(api.HeaderLease) != id || h.Get("Cleat-Scope") != "" {
			t.Errorf("header %v", h)
		}
		wantAPIError(t, b.lease(t, "RENEW", id), nil)
		var list api.LeaseListResponse
		wantAPIError(t, b.atOrigin(t, "CLEAT.LEASE.LIST."+b.route.name, "", &list), nil)
		equal(t, "listed", slices.ContainsFunc(list.Leases, func(l api.LeaseInfo) bool { return l.ID == id && l.Keys == 2 }), true)
		wantAPIError(t, b.lease(t, "REVOKE", id), nil)
		if h := b.header(t, "lease.b"); h.Get("Status") != "404" { // The marker has a TTL.
			equal(t, "end", h.Get(api.HeaderLeaseEnd), "revoked")
		}
		b.expect(t, "lease.a", "")
		wantAPIError(t, b.lease(t, "RENEW", id), api.ErrLeaseNotFound)
		wantAPIError(t, b.write(t, "lease.a", nats.Header{api.HeaderLease: {id}}), api.ErrLeaseNotFound)
	}},
	{"lease of another user", func(t *testing.T, b extendedBucket) {
		id := b.grant(t)
		wantAPIError(t, requestAPI(t, b.owner, &nats.Msg{Subject: "$KV." + b.route.name + "." + adminKey, Data: []byte("v"), Header: nats.Header{api.HeaderLease: {id}}}, nil), nil)
		var use, revoke *api.Error
		var left string
		if slices.Contains([]string{"minimal", "restricted", "team", "guest"}, b.route.user) {
			use, revoke, left = api.ErrLeaseUseDenied, api.ErrLeaseRevokeDenied, "v"
		}
		wantAPIError(t, b.write(t, "intruder", nats.Header{api.HeaderLease: {id}}), use)
		wantAPIError(t, b.lease(t, "RENEW", id), use)
		wantAPIError(t, b.lease(t, "REVOKE", id), revoke)
		b.expect(t, adminKey, left)
	}},
	{"lock", func(t *testing.T, b extendedBucket) {
		var first, second api.LockResponse
		var renewed api.LockRenewResponse
		ask := func(verb, key, body string, reply any) {
			t.Helper()
			wantAPIError(t, b.atOrigin(t, api.LockSubject+verb+"."+b.route.name+key, body, reply), nil)
		}
		ask("ACQUIRE", ".lock", `{"id":"a","ttl":3600000000000}`, &first)
		ask("ACQUIRE", ".lock", `{"id":"b","ttl":3600000000000,"value":"b","wait":1000000}`, &second)
		equal(t, "states", first.State+" "+second.State, "held waiting")
		ask("RELEASE", ".lock", `{"id":"a"}`, nil)
		ask("RENEW", "", `{"locks":[{"key":"lock","id":"b"}]}`, &renewed)
		equal(t, "the token rises", renewed.Locks[0].Token > first.Token, true)
		b.expect(t, "lock", "b")
		ask("RELEASE", ".lock", `{"id":"b"}`, nil)
	}},
	{"increment", incrementsOverRoute},
	{"range and delete by filter", func(t *testing.T, b extendedBucket) {
		for _, key := range []string{"range.c", "range.tmp.b", "range.a", "range.tmp.a"} {
			b.put(t, key, "v")
		}
		equal(t, "page", b.page(t, "range.>", `{"after":"range.a","limit":2,"values":true}`), "range.c=v range.tmp.a=v range.tmp.a")
		w, err := b.Watch(t.Context(), "range.>", jetstream.UpdatesOnly())
		must(t, err)
		var deleted api.DeleteKeysResponse
		wantAPIError(t, b.atOrigin(t, fmt.Sprintf("%sKV_%s.$KV.%[2]s.range.tmp.>", api.DeleteKeysSubject, b.route.name), "", &deleted), nil)
		equal(t, "deleted keys", deleted.Keys, 2)
		expectUpdates(t, w, "range.tmp.a=", "range.tmp.b=")
		must(t, w.Stop())
		equal(t, "page after the delete", b.page(t, "range.>", ""), "range.a= range.c= ")
	}},
}

// endSession closes the route's connection, which ends its ephemeral keys unless they belong to a leaf connection.
func (b extendedBucket) endSession(t *testing.T) {
	b.put(t, "members.a", "v")
	session := b.header(t, "members.a").Get(api.HeaderSession)
	w, err := b.origin.Watch(t.Context(), "members.a")
	must(t, err)
	expectUpdates(t, w, "members.a=v", "end")
	if b.route.fromEdge != b.route.atEdge {
		wantAPIError(t, b.lease(t, "REVOKE", session), nil)
	}
	b.nc.Close()
	expectUpdates(t, w, "members.a=")
	must(t, w.Stop())
}

// TestPromiseClusterRouteMatrix runs leases, kept TTLs, ephemeral keys, audit and ranges through every route.
func TestPromiseClusterRouteMatrix(t *testing.T) {
	t.Parallel()
	hub, edge := matrixClusters(t)
	var routes sync.WaitGroup
	defer routes.Wait()
	for _, r := range append(slices.Clone(kvRoutes), kvRoute{name: "minimal_at_edge", fromEdge: true, user: "team", prefix: "$JS.hub.API"}) {
		routes.Go(func() {
			t.Run(r.name, func(t *testing.T) {
				r.metadata = extensionMetadata
				b := extendedBucket{r.open(t, hub, edge), r}
				for _, op := range extensionOperations {
					t.Run(op.name, func(t *testing.T) { op.run(t, b) })
				}
				t.Run("ephemeral key", b.endSession)
			})
		})
	}
}

// TestPromiseBackupWithLeases restores a bucket, and uses its leases, sessions, kept TTLs and writers.
func TestPromiseBackupWithLeases(t *testing.T) {
	t.Parallel()
	kv := bucket(t, jetstream.KeyValueConfig{History: 3, Metadata: extensionMetadata})
	name, member := kv.Bucket(), shared().Connect(t)
	b := extendedBucket{&routedBucket{KeyValue: kv, origin: kv, nc: member, putPrefix: "$KV." + name + ".", catchUp: func(*testing.T) {}}, kvRoute{name: name}}
	id := b.grant(t)
	wantAPIError(t, b.write(t, "leased", nats.Header{api.HeaderLease: {id}}), nil)
	wantAPIError(t, b.write(t, "kept", nats.Header{jetstream.MsgTTLHeader: {"1h"}}), nil)
	wantAPIError(t, b.write(t, "members.a", nil), nil)
	writer := b.header(t, "leased").Get(api.HeaderWriter)

	dir := t.TempDir()
	backUp(t, "KV_"+name, dir)
	must(t, jetStream(t, shared()).DeleteKeyValue(testContext(t), name))
	must(t, restore(t, "KV_"+name, dir))

	equal(t, "writer", b.header(t, "leased").Get(api.HeaderWriter), writer)
	equal(t, "keys", b.page(t, ">", ""), "kept= leased= members.a= ")
	b.put(t, "kept", "2")
	equal(t, "the TTL is kept", b.header(t, "kept").Get(jetstream.MsgTTLHeader) != "", true)
	wantAPIError(t, b.lease(t, "RENEW", id), nil)
	wantAPIError(t, b.lease(t, "REVOKE", id), nil)
	b.expect(t, "leased", "")
	member.Close()
	eventually(t, "the ephemeral key ends", func() bool {
		_, err := kv.Get(t.Context(), "members.a")
		return errors.Is(err, jetstream.ErrKeyNotFound)
	})
}
