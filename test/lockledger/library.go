package lockledger

import (
	"context"
	"fmt"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/test/wait"
)

// library returns one turn of a contender that uses package cleatkv with the manual's options.
func (r runner) library() func() {
	if r.buckets[r.Servers] == nil {
		r.buckets[r.Servers] = r.open()
	}
	b := r.buckets[r.Servers]
	return func() {
		lock, err := b.Lock(r.ctx, r.Key, cleatkv.TTL(r.TTL))
		if err != nil {
			if r.ctx.Err() == nil {
				r.t.Errorf("%s gave up: %v", r, err)
			}
			<-r.ctx.Done()
			return
		}
		held := lock.Context()
		if r.Form == Careless {
			held = context.Background()
		}
		r.work(held, lock.Token(), func() bool {
			return b.Update(lock.Context(), func(tx *cleatkv.Tx) error {
				tx.Put(r.Key+".data", fmt.Append(nil, lock.Token()))
				return nil
			}, lock.Fence()) == nil
		})
		_ = lock.Unlock() // A fault may have taken the lock.
	}
}

func (r runner) open() *cleatkv.Bucket {
	options := []nats.Option{cleatkv.Failover(), nats.UserInfo(r.getenv("NATS_USER"), r.getenv("NATS_PASSWORD"))}
	if ca := r.getenv("NATS_CA"); ca != "" {
		options = append(options, nats.RootCAs(ca))
	}
	var nc *nats.Conn
	wait.For(r.t, "a connection", func() (err error) {
		nc, err = nats.Connect(r.Servers, options...)
		return err
	})
	r.t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	r.must(err)
	ctx, cancel := context.WithTimeout(r.ctx, wait.Timeout)
	defer cancel()
	b, err := cleatkv.Open(ctx, js, r.bucket, cleatkv.SwitchServers())
	r.must(err)
	return b
}
