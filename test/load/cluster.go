package load

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// Cluster is three servers in a temporary directory, with one bucket that has a replica on each.
type Cluster struct {
	Servers []*process.Server
	Bucket  jetstream.KeyValue

	dir string
	nc  *nats.Conn
	js  jetstream.JetStream
}

// OpenCluster starts the servers with command, adds extra to their configuration, and stores Key(0) to Key(keys-1).
func OpenCluster(command []string, extra string, keys int) (_ *Cluster, err error) {
	c := new(Cluster)
	if c.dir, err = os.MkdirTemp("", "cleat-load"); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, c.Close())
		}
	}()
	if c.Servers, err = process.OpenCluster(c.dir, 3, extra, command); err != nil {
		return nil, err
	}
	if c.nc, err = nats.Connect(c.Servers[0].URL(), nats.ReconnectWait(10*time.Millisecond)); err != nil {
		return nil, err
	}
	if c.js, err = jetstream.New(c.nc); err != nil {
		return nil, err
	}
	err = Retry(func(ctx context.Context) (err error) {
		c.Bucket, err = c.js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "load", Replicas: len(c.Servers)})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("create the bucket: %w", err)
	}
	for i := range keys {
		if _, err := c.Put(Key(i)); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// Put stores a value and returns its revision. It retries during a failover.
func (c *Cluster) Put(key string) (revision uint64, err error) {
	err = Retry(func(ctx context.Context) (err error) {
		revision, err = c.Bucket.Put(ctx, key, make([]byte, ValueBytes))
		return err
	})
	return revision, err
}

// Leader describes the bucket's leadership.
func (c *Cluster) Leader() (info *jetstream.ClusterInfo, err error) {
	err = Retry(func(ctx context.Context) error {
		s, err := c.js.Stream(ctx, "KV_"+c.Bucket.Bucket())
		if err != nil {
			return err
		}
		if info = s.CachedInfo().Cluster; info == nil || info.Leader == "" {
			return errors.New("the bucket has no leader")
		}
		return nil
	})
	return info, err
}

// Usage returns the total CPU time and resident memory of the servers.
func (c *Cluster) Usage() (cpu time.Duration, memory int64) {
	for _, s := range c.Servers {
		rss, _ := process.RSS(s.Pid())
		cpu, memory = cpu+process.CPU(s.Pid()), memory+rss
	}
	return cpu, memory
}

// Close kills the servers and removes their data.
func (c *Cluster) Close() error {
	c.nc.Close()
	var errs []error
	for _, s := range c.Servers {
		errs = append(errs, s.Close())
	}
	return errors.Join(append(errs, os.RemoveAll(c.dir))...)
}

// Retry calls try until it succeeds, for up to two minutes. Each attempt has twice the time of the previous one, so that
// a lost request is repeated soon and a slow one still completes.
func Retry(try func(context.Context) error) error {
	end := time.Now().Add(2 * time.Minute)
	for timeout := 500 * time.Millisecond; ; time.Sleep(20 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		err := try(ctx)
		if ctx.Err() != nil {
			timeout = min(2*timeout, 4*time.Second)
		}
		cancel()
		if err == nil || time.Now().After(end) {
			return err
		}
	}
}
