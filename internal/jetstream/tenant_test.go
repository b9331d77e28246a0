package jetstream

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// The resources of an account are released once it has neither JetStream nor a stream, and it can return later.
func TestRemovedAccountIsReleased(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var removed atomic.Bool
		s := startServer(t, func(o *Options) {
			o.Status = func(string) AccountStatus { return AccountStatus{Enabled: !removed.Load()} }
		})
		held := func(remove bool) bool {
			removed.Store(remove)
			s.service.AccountsChanged()
			time.Sleep(2 * grantsEvery)
			return s.service.tenants.Lookup("$G") != nil
		}
		for range 2 {
			s.create(`{"name":"S"}`)
			s.ok("S", "v")
			s.ok(apiPrefix+"CONSUMER.CREATE.S.c", `{"stream_name":"S","config":{"durable_name":"c","ack_policy":"explicit"}}`)
			s.publish(apiPrefix+"CONSUMER.MSG.NEXT.S.c", "", "")
			if m := <-s.inbox; m.data != "v" {
				t.Fatal(m)
			}
			if !held(true) || !held(false) {
				t.Fatal("an account with a stream was released")
			}
			s.ok(apiPrefix+"STREAM.DELETE.S", "")
			if held(true) {
				t.Fatal("a removed account without streams is still held")
			}
			held(false)
		}
	})
}
