// Package kube implements apply.sh for the Kubernetes output of `cleat init`.
//
// It reaches Kubernetes only through kubectl, and the servers only through "kubectl exec". Every step starts from what
// it observes, so the next run completes an interrupted one. See docs/dev/adr/0079-kubernetes.md.
package kube

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli/setup"
)

// Options are the flags of apply.sh.
type Options struct {
	Context          string // of kubectl; "" is the current one
	NewCluster       bool
	QuorumLost       bool
	Restart          bool
	Overwrite        bool
	OtherCluster     bool
	IgnoreBackup     bool
	AcceptMemoryLoss bool
	Recover          string // the pod whose volume has survived
	AcceptLoss       bool
	Timeout          time.Duration // of each wait
}

// applier is one run of apply.sh.
type applier struct {
	*setup.Deployment
	Options
	kubectl Kubectl
	out     io.Writer

	want     rendering
	before   state // at the start of the run
	replicas int   // want.count, and the surplus servers that have yet to leave

	newTarget     *target // to be recorded once the checks have passed
	published     bool    // the users' Secrets have been applied
	memoryChecked bool    // see checkMemory
	refusal       error   // its verdict
}

// Apply returns nil once every pod runs the kustomization of d, and the cluster is available.
func Apply(ctx context.Context, d *setup.Deployment, o Options, kubectl Kubectl, out io.Writer) error {
	a := &applier{Deployment: d, Options: o, kubectl: kubectl, out: out}
	return inOrder(ctx,
		a.render, a.checkTarget, a.checkAncestry, a.checkVolumes, a.planReplicas,
		a.prepare, a.tryServer, a.tryBackup, a.recoverSurvivor,
		a.updateServers, a.updateBackup, a.verify)
}

func inOrder(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (a *applier) say(format string, args ...any) { fmt.Fprintf(a.out, format+"\n", args...) }

// updateBackup waits until the backup's pods run what was applied.
func (a *applier) updateBackup(ctx context.Context) error {
	if a.want.backup == nil || a.IgnoreBackup {
		return nil
	}
	name := nameOf(a.want.backup)
	pods, err := a.list(ctx, "pods", a.selector(componentLabel, "backup"))
	if err != nil {
		return err
	}
	for _, p := range pods { // After an outage of the servers, the kubelet may delay the next start by minutes.
		if c := p.container(); c.Terminated != nil || c.Waiting != nil && c.Waiting.Reason == "CrashLoopBackOff" {
			if err := a.deletePods(ctx, p.Metadata.Name); err != nil {
				return err
			}
		}
	}
	return a.await(ctx, func() error {
		var d object
		if err := a.get(ctx, &d, "deployment", name); err != nil {
			return err
		}
		n, s := d.Spec.Replicas, d.Status
		if !d.exists() || s.ObservedGeneration < d.Metadata.Generation || s.Replicas != n || s.UpdatedReplicas != n || s.AvailableReplicas != n {
			return fmt.Errorf("the servers are up to date, but the backup is not: %w", a.backupError(ctx))
		}
		return nil
	})
}

func (a *applier) backupError(ctx context.Context) error {
	pods, err := a.list(ctx, "pods", a.selector(componentLabel, "backup"))
	if err != nil {
		return err
	}
	for _, p := range pods {
		if !p.ready() && !p.deleting() {
			return a.diagnose(p, p.Metadata.Name)
		}
	}
	return fmt.Errorf("its rollout has not finished; see: %s", a.suggest("describe", "deployment", nameOf(a.want.backup)))
}

// warningGrace is how long a warning may take to clear. One that stays, such as a nearly full quota, fails no run.
const warningGrace = 20 * time.Second

// verify checks the result, and deletes what it no longer needs.
func (a *applier) verify(ctx context.Context) error {
	var warnings []string
	began := time.Now()
	err := a.awaitState(ctx, func(s state) error {
		for i := range a.want.count {
			if !s.pods[i].ready() {
				return a.podError(s, i)
			}
			if a.outdated(s, i) {
				return fmt.Errorf("pod %s does not run what was applied", a.pod(i))
			}
		}
		status, err := a.status(ctx, s)
		if err != nil {
			return fmt.Errorf("the pods are up to date, but: %w", err)
		}
		if m := status.Meta; m.Size != a.want.count || m.Online != a.want.count {
			return fmt.Errorf("%d of %d servers are online, expected %d", m.Online, m.Size, a.want.count)
		}
		if len(status.Problems) > 0 && time.Since(began) < min(warningGrace, a.Timeout/2) {
			return errors.New(status.Problems[0].Text)
		}
		for _, p := range status.Problems {
			warnings = append(warnings, p.Text)
		}
		warnings = append(warnings, a.layoutWarnings(ctx, s)...)
		return nil
	})
	if err != nil {
		return err
	}
	if err := inOrder(ctx, a.checkAncestry, a.prune); err != nil {
		return err
	}
	for _, w := range warnings {
		a.say("Warning: %s", w)
	}
	a.say("OK: %d servers run %s", a.want.count, containerOf(a.want.servers)["image"])
	return nil
}

// prune deletes the Secrets of removed users, earlier versions of the servers' files, and the tasks of killed runs.
func (a *applier) prune(ctx context.Context) error {
	if err := a.deletePods(ctx, a.selector(componentLabel, "task")); err != nil {
		return err
	}
	items, err := a.list(ctx, "secrets,configmaps", a.selector(managerLabel, manager))
	var unused []string
	for _, o := range items {
		if a.want.find(o.Kind, o.Metadata.Name) == nil && !slices.Contains(a.UserSecrets, o.Metadata.Name) {
			unused = append(unused, strings.ToLower(o.Kind)+"/"+o.Metadata.Name)
		}
	}
	if err != nil || len(unused) == 0 {
		return err
	}
	return a.do(ctx, append([]string{"delete", "--ignore-not-found"}, unused...)...)
}
