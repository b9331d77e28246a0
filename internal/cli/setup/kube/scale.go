package kube

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strconv"

	"github.com/cleatkv/cleat/internal/cli/clusterview"
	"github.com/cleatkv/cleat/internal/kv"
)

// planReplicas sets the number of pods to start with. It includes every member, even one whose pod was scaled away by
// hand, because a server must run while it leaves.
func (a *applier) planReplicas(ctx context.Context) error {
	s := a.before
	a.replicas = max(a.want.count, s.set.Spec.Replicas)
	status, err := a.status(ctx, s)
	healthy := err == nil // Otherwise any volume may be the one that the cluster needs.
	for _, server := range status.Servers {
		a.replicas = max(a.replicas, a.ordinal(server.Name)+1)
	}
	for _, i := range ordinals(s.claims) {
		switch {
		case s.claims[i].deleting():
		case !healthy:
			a.replicas = max(a.replicas, i+1)
		case i >= s.set.Spec.Replicas && i < a.want.count && !isMember(status, a.pod(i)):
			return fmt.Errorf("nothing was changed: %s cannot join on the volume of a removed server; if you do not need that: %s",
				a.pod(i), a.suggest("delete", "pvc", a.claim(i)))
		}
	}
	return nil
}

func (a *applier) scale(ctx context.Context, replicas int) error {
	return a.do(ctx, "scale", "statefulset", a.Name, "--replicas="+strconv.Itoa(replicas))
}

// scaleDown retires the surplus servers, starting with the last.
func (a *applier) scaleDown(ctx context.Context) error {
	for i := a.replicas - 1; i >= a.want.count; i-- {
		if err := a.retire(ctx, i); err != nil {
			return fmt.Errorf("the scale-down stopped at %s, and kept its volume: %w", a.pod(i), err)
		}
	}
	return nil
}

// retire removes the last server and stops its pod. It deletes the claim only if the cluster approved that while the
// server ran, and has lost no bucket without it.
func (a *applier) retire(ctx context.Context, i int) error {
	name := a.pod(i)
	if err := a.remove(ctx, i); err != nil {
		return err
	}
	var approved bool
	err := a.awaitState(ctx, func(s state) error {
		status, err := a.status(ctx, s)
		switch {
		case err != nil:
			return err
		case isMember(status, name):
			return fmt.Errorf("%s is still a member", name)
		case !isOnline(status, name): // A removed server that no bucket needs does not reconnect.
			return nil
		}
		_, err = a.admin(ctx, s, "ok-to-stop", name, "--for-good")
		approved = err == nil
		return err
	})
	if err != nil {
		return err
	}
	if err := a.scale(ctx, i); err != nil {
		return err
	}
	err = a.awaitState(ctx, func(s state) error {
		if s.pods[i].exists() {
			return fmt.Errorf("pod %s has not stopped", name)
		}
		_, err := a.status(ctx, s)
		return err
	})
	if err != nil || !approved {
		return err
	}
	a.say("Deleting the claim %s", a.claim(i))
	return a.do(ctx, "delete", "pvc", a.claim(i), "--ignore-not-found")
}

// remove removes a running server from the cluster, if it is still a member.
func (a *applier) remove(ctx context.Context, i int) error {
	name := a.pod(i)
	return a.awaitState(ctx, func(s state) error {
		status, err := a.status(ctx, s)
		if err != nil || !isMember(status, name) {
			return err
		}
		if !isOnline(status, name) {
			return fmt.Errorf("pod %s %s; if it cannot run again: %s", name, s.pods[i].describe(),
				a.suggest("exec", a.pod(0), "--", "cleat", "cluster", "remove", name, "--force"))
		}
		if err := a.checkBucketsFit(ctx, s); err != nil {
			return err
		}
		if _, err = a.admin(ctx, s, "remove", name, "--force"); err == nil {
			a.say("Removed %s from the cluster", name)
		}
		return err
	})
}

// checkBucketsFit returns an error if a bucket has more replicas than there will be servers.
func (a *applier) checkBucketsFit(ctx context.Context, s state) error {
	var peers []clusterview.PeerRecord
	out, err := a.admin(ctx, s, "peers", "--output=json")
	if err = cmp.Or(err, json.Unmarshal([]byte(out), &peers)); err != nil {
		return err
	}
	replicas := map[string]int{}
	for _, p := range peers {
		if p.Stream == nil {
			continue
		}
		name := kv.Label(*p.Stream) + " of account " + *p.Account
		replicas[name]++
		if replicas[name] > a.want.count {
			return fmt.Errorf("%s has more than %d replicas; lower them with: cleat kv edit BUCKET --replicas 3", name, a.want.count)
		}
	}
	return nil
}
