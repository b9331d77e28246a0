package adopt

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// settleWait is how long a cluster that was started again may get no further.
const settleWait = time.Minute

// Settle waits until the servers of a cluster that has just been started serve its streams, all or those wanted, and returns the names
// of the servers that have each of those in files.
func (s *Side) Settle(ctx context.Context, wanted []string) (servers map[string][]string, err error) {
	var names []string
	err = s.until(ctx, func() error {
		names, err = s.names(ctx)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("its servers find no majority of those that it had: %w", err)
	}
	servers = make(map[string][]string)
	for _, name := range names {
		if len(wanted) > 0 && !meant(name, wanted) {
			continue
		}
		err := s.until(ctx, func() error {
			all, inFiles, err := s.replicas(ctx, name)
			if inFiles {
				servers[name] = all
			}
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("stream %s is not back: %w", name, err)
		}
	}
	return servers, nil
}

// until does something until it succeeds.
func (s *Side) until(ctx context.Context, do func() error) error {
	for begun := time.Now(); ; {
		err := do()
		if err == nil || ctx.Err() != nil || time.Since(begun) > settleWait {
			return errors.Join(err, ctx.Err())
		}
		select {
		case <-time.After(settle):
		case <-ctx.Done():
		}
	}
}

// replicas names the servers that have a stream, once most of them have the same of it.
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
		if all = append(all, r.Name); r.Current && !r.Offline {
			current++
		}
	}
	if 2*current <= len(all) {
		return nil, false, fmt.Errorf("only %d of %d have it as %s has", current, len(all), i.Cluster.Leader)
	}
	var storage string
	i.Config.get("storage", &storage)
	return all, storage != "memory", nil
}
