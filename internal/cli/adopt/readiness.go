package adopt

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// readyWait limits each wait for the temporary nats-server cluster that is started from --from-dir directories.
const readyWait = time.Minute

// awaitStreams waits until a restarted cluster serves the wanted streams, or all streams if none are named. For each
// stream that uses file storage, it returns the servers that hold the stream.
func (s *Side) awaitStreams(ctx context.Context, wanted []string) (servers map[string][]string, err error) {
	var names []string
	err = s.poll(ctx, func() error {
		names, err = s.names(ctx)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("the cluster's servers cannot form a quorum: %w", err)
	}
	servers = make(map[string][]string)
	for _, name := range names {
		if len(wanted) > 0 && !selected(name, wanted) {
			continue
		}
		err := s.poll(ctx, func() error {
			all, inFiles, err := s.replicas(ctx, name)
			if inFiles {
				servers[name] = all
			}
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("stream %s is unavailable: %w", name, err)
		}
	}
	return servers, nil
}

// poll repeats do until it succeeds, is denied, or readyWait has passed.
func (s *Side) poll(ctx context.Context, do func() error) error {
	for begun := time.Now(); ; {
		err := do()
		if err == nil || errors.Is(err, natskv.ErrDenied) || ctx.Err() != nil || time.Since(begun) > readyWait {
			return errors.Join(err, ctx.Err())
		}
		loop.Sleep(ctx, pollInterval)
	}
}

// replicas returns the names of the servers that hold a stream, and whether the stream uses file storage. It fails
// unless a majority of those servers is caught up with the leader.
func (s *Side) replicas(ctx context.Context, name string) (all []string, inFiles bool, err error) {
	var i struct {
		Config  config `json:"config"`
		Cluster struct {
			Leader   string `json:"leader"`
			Replicas []struct {
				Name    string `json:"name"`
				Current bool   `json:"current"`
				Offline bool   `json:"offline"`
			} `json:"replicas"`
		} `json:"cluster"`
	}
	if err := s.request(ctx, "STREAM.INFO."+name, nil, &i); err != nil {
		return nil, false, err
	}
	if i.Cluster.Leader == "" {
		return nil, false, errors.New("it has no leader")
	}
	all = []string{i.Cluster.Leader}
	current := 1
	for _, r := range i.Cluster.Replicas {
		all = append(all, r.Name)
		if r.Current && !r.Offline {
			current++
		}
	}
	if 2*current <= len(all) {
		return nil, false, fmt.Errorf("only %d of %d replicas are caught up with the leader %s", current, len(all), i.Cluster.Leader)
	}
	var storage string
	i.Config.get("storage", &storage)
	return all, storage != "memory", nil
}
