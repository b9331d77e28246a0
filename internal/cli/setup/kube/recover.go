package kube

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
)

// recoverSurvivor implements --recover. It stops the servers, and works on their volumes in task pods. The steps after
// it start the servers again.
func (a *applier) recoverSurvivor(ctx context.Context) error {
	if a.Recover == "" {
		return nil
	}
	survivor := a.ordinal(a.Recover)
	s, err := a.observe(ctx)
	if err != nil {
		return err
	}
	if c := s.claims[survivor]; !c.exists() || c.deleting() {
		return cli.Usagef("--recover %q: that pod has no volume; name one such as %s", a.Recover, a.pod(0))
	}
	for _, i := range ordinals(s.pods) {
		if s.pods[i].ready() {
			return fmt.Errorf("nothing was recovered: pod %s is ready, so the cluster has a quorum", a.pod(i))
		}
	}
	err = a.stopServers(ctx)
	if err == nil {
		err = a.recoverVolume(ctx, s, survivor)
	}
	if err != nil && s.set.exists() { // A server refuses to start on a half-recovered volume.
		return errors.Join(err, a.scale(context.WithoutCancel(ctx), s.set.Spec.Replicas))
	}
	return err
}

func (a *applier) stopServers(ctx context.Context) error {
	a.say("Stopping the servers")
	if a.before.set.exists() {
		if err := a.scale(ctx, 0); err != nil {
			return err
		}
	}
	return a.awaitState(ctx, func(s state) error {
		if left := ordinals(s.pods); len(left) > 0 {
			return fmt.Errorf("pod %s has not stopped", a.pod(left[0]))
		}
		return nil
	})
}

// recoverVolume previews every volume that has data. It recovers only if the survivor's is the only one, because
// servers on the others could continue the old cluster.
func (a *applier) recoverVolume(ctx context.Context, s state, survivor int) error {
	command := []any{"cluster", "recover", "--from=" + a.DataDir, configFlag}
	var others []string
	for _, i := range ordinals(s.claims) {
		if s.claims[i].deleting() {
			continue
		}
		volume, err := a.runTask(ctx, task{workload: a.want.servers, data: a.claim(i), args: []any{"kubernetes", "volume", a.DataDir}})
		switch {
		case err != nil:
			return fmt.Errorf("nothing was recovered, because the claim %s cannot be checked: %w", a.claim(i), err)
		case volume == VolumeEmpty && i == survivor:
			return fmt.Errorf("nothing was recovered: the volume of %s is empty", a.pod(i))
		case volume == VolumeEmpty:
			a.say("The volume of %s is empty", a.pod(i))
			continue
		case i != survivor:
			others = append(others, a.claim(i))
		}
		if !a.AcceptLoss {
			a.preview(ctx, i, task{workload: a.want.servers, data: a.claim(i), args: command})
		}
	}
	if len(others) > 0 {
		return fmt.Errorf("nothing was recovered, because other claims have data too: %s. If a majority is intact, apply without --recover. "+
			"Otherwise keep the one with the latest writes, and snapshot and delete the others", strings.Join(others, ", "))
	}
	if !a.AcceptLoss {
		return &cli.Error{Code: cli.ExitConflict, Err: errors.New("nothing was recovered; to copy this volume and recover from it, add --i-accept-loss")}
	}
	saved, err := a.createSavedClaim(ctx, survivor)
	if err != nil {
		return err
	}
	a.say("Copying %s to the claim %s, and recovering", a.claim(survivor), saved)
	out, err := a.runTask(ctx, task{workload: a.want.servers, data: a.claim(survivor), saved: saved,
		args: append(command, "--save-to="+savedDir, "--i-accept-loss")})
	if err != nil {
		return fmt.Errorf("the recovery failed, and can be repeated: %w", err)
	}
	a.say("%s", out)
	return nil
}

// preview prints what a recovery from the volume of pod i would keep.
func (a *applier) preview(ctx context.Context, i int, recovery task) {
	out, err := a.runTask(ctx, recovery.with("--preview"))
	if err != nil {
		a.say("Warning: cannot preview the volume of %s: %v", a.pod(i), err)
		return
	}
	a.say("%s", out)
}

// createSavedClaim creates a claim of the same class and size as a server's. Each attempt gets its own, because the
// volume may be half recovered by the second.
func (a *applier) createSavedClaim(ctx context.Context, i int) (string, error) {
	var original manifest
	if err := a.get(ctx, &original, "pvc", a.claim(i)); err != nil {
		return "", err
	}
	spec := field[manifest](original, "spec")
	size := cmp.Or(field[string](original, "status", "capacity", "storage"), field[string](spec, "resources", "requests", "storage"))
	name := "saved-" + a.pod(i) + time.Now().UTC().Format("-20060102-150405")
	return name, a.send(ctx, []manifest{{
		"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": manifest{"name": name},
		"spec": manifest{
			"accessModes": spec["accessModes"], "storageClassName": spec["storageClassName"],
			"resources": manifest{"requests": manifest{"storage": size}},
		},
	}}, "create")
}
