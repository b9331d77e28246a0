package kube

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/cli"
)

// updateServers applies the manifests, but restarts the pods itself. The controller's own rollout does not look at the
// pods that it has yet to update, so it would stop a second server while one of those is down.
func (a *applier) updateServers(ctx context.Context) error {
	err := inOrder(ctx, a.checkAncestry, a.applyPaused)
	if err != nil {
		return err
	}
	if err := inOrder(ctx, a.restartAll, a.bootstrap, a.roll, a.scaleDown, a.checkAncestry); err != nil {
		a.abandon(context.WithoutCancel(ctx))
		return err
	}
	return a.send(ctx, a.want.all, "apply")
}

// applyPaused applies a StatefulSet that stops no pod. The backup and the users' Secrets follow later, because they may
// have new passwords.
func (a *applier) applyPaused(ctx context.Context) error {
	set, spec := maps.Clone(a.want.servers), maps.Clone(field[manifest](a.want.servers, "spec"))
	spec["replicas"] = a.replicas
	spec["updateStrategy"] = manifest{"type": "OnDelete", "rollingUpdate": nil}
	set["spec"] = spec
	others := a.want.without(func(m manifest) bool { return m["kind"] == "StatefulSet" || m["kind"] == "Deployment" || a.isLogin(m) })
	return a.send(ctx, append(others, set), "apply")
}

// abandon follows a failure. It hands rollouts back to the controller, unless that would start one, and says what is left.
func (a *applier) abandon(ctx context.Context) {
	s, err := a.observe(ctx)
	settled := err == nil && s.set.Status.ObservedGeneration == s.set.Metadata.Generation &&
		!slices.ContainsFunc(ordinals(s.pods), s.oldRevision)
	if !settled || a.do(ctx, "patch", "statefulset", a.Name, `--patch={"spec":{"updateStrategy":{"type":"RollingUpdate"}}}`) != nil {
		a.say("The rollout is paused until you apply again. Some pods may still have the previous users and certificates.")
	}
	a.reportLogins(ctx, s)
}

func (s state) oldRevision(i int) bool {
	return s.pods[i].Metadata.Labels["controller-revision-hash"] != s.set.Status.UpdateRevision
}

// outdated reports whether a pod has yet to be restarted.
func (a *applier) outdated(s state, i int) bool {
	p := s.pods[i]
	return p.exists() && !p.deleting() && (s.oldRevision(i) || a.Restart && p.Metadata.UID == a.before.pods[i].Metadata.UID)
}

func (a *applier) deletePods(ctx context.Context, names ...string) error {
	return a.do(ctx, append([]string{"delete", "pod", "--wait=false", "--ignore-not-found"}, names...)...)
}

func (a *applier) restart(ctx context.Context, names ...string) error {
	a.say("Restarting %s", strings.Join(names, ", "))
	return a.deletePods(ctx, names...)
}

// restartAll restarts the outdated pods together, if there is no quorum to protect.
func (a *applier) restartAll(ctx context.Context) error {
	if !a.NewCluster && !a.QuorumLost {
		return nil
	}
	return a.awaitState(ctx, func(s state) error {
		var names []string
		for _, i := range ordinals(s.pods) {
			if a.outdated(s, i) {
				names = append(names, a.pod(i))
			}
		}
		if len(names) == 0 {
			return nil
		}
		return a.restart(ctx, names...)
	})
}

// roll restarts the outdated pods one at a time, and returns when all are ready.
func (a *applier) roll(ctx context.Context) error {
	for {
		var next string
		err := a.awaitState(ctx, func(s state) (err error) {
			if err := a.publishLogins(ctx, s); err != nil {
				return err
			}
			next, err = a.nextRestart(ctx, s)
			return err
		})
		if a.refusal != nil {
			return a.refusal
		}
		if lacksResources(err) {
			return cli.WithHints(err, "give the pod what it lacks, or correct the change that caused this, and apply again")
		}
		if err != nil {
			return &cli.Error{Code: cli.ExitGeneral, Err: err, Hints: []string{
				"if a restarted pod fails because of this change, correct the change and apply again",
				"only if another server stays down or the authority is new, add --quorum-lost, which restarts all outdated pods together",
				"if most volumes are lost, the pods wait for --recover or --new-cluster; see docs/kubernetes.md"}}
		}
		if next == "" {
			return nil
		}
		if err := a.restart(ctx, next); err != nil {
			return err
		}
	}
}

// nextRestart returns a pod that can be restarted now, "" if the rollout is complete or refused, or the reason to wait.
func (a *applier) nextRestart(ctx context.Context, s state) (string, error) {
	var waiting error
	next := -1
	for i := range a.replicas {
		switch p := s.pods[i]; {
		case i >= a.want.count && p.running() && !p.ready(): // It may have been removed, and could not reconnect.
		case !a.outdated(s, i):
			if p.deleting() || !p.ready() && i < a.want.count {
				waiting = a.podError(s, i)
			}
		case !p.running(): // Its server is down already, perhaps because of the previous version.
			return a.pod(i), nil
		case next < 0 || s.pods[next].ready(): // One that is not ready goes first, and otherwise the last.
			next = i
		}
	}
	if waiting != nil || next < 0 {
		return "", waiting
	}
	if !a.memoryChecked && !a.AcceptMemoryLoss {
		var err error
		a.refusal, err = a.checkMemory(ctx, s)
		if err != nil || a.refusal != nil {
			return "", err
		}
		a.memoryChecked = true
	}
	err := a.okToStop(ctx, s, a.pod(next))
	if neverJoined := exitedWith(err, cli.ExitNotFound) && !s.pods[next].ready(); err != nil && !neverJoined {
		return "", fmt.Errorf("it is not safe to restart %s: %w", a.pod(next), err)
	}
	return a.pod(next), nil
}
