package kube

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/clusterview"
	"github.com/cleatkv/cleat/internal/kv"
)

// okToStop runs that command for a pod. A pod of the previous release lacks the flag, and the check that it lifts.
func (a *applier) okToStop(ctx context.Context, s state, pod string) error {
	if a.AcceptMemoryLoss {
		_, err := a.admin(ctx, s, "ok-to-stop", pod, clusterview.AcceptMemoryLossFlag)
		if !exitedWith(err, cli.ExitUsage) {
			return err
		}
	}
	_, err := a.admin(ctx, s, "ok-to-stop", pod)
	return err
}

// checkMemory returns a refusal if the restart of any outdated pod would empty a bucket, so that a rollout does not stop
// halfway. err is a reason to try again.
func (a *applier) checkMemory(ctx context.Context, s state) (refusal, err error) {
	var emptied []clusterview.StreamName
	for _, i := range ordinals(s.pods) {
		if !a.outdated(s, i) || !s.pods[i].running() {
			continue
		}
		args := []string{"ok-to-stop", a.pod(i), "--output=json"}
		report, err := decodeStopReport(a.admin(ctx, s, args...))
		if err != nil {
			return nil, fmt.Errorf("it is not safe to restart %s: %w", a.pod(i), err)
		}
		isStore := func(n clusterview.StreamName) bool { return kv.IsStore(n.Stream) }
		if report.Emptied == nil && slices.ContainsFunc(report.Offline, isStore) {
			// The previous release does not report the storage, so the new image has to ask.
			t := task{workload: a.want.servers}.with("cluster", args[0], args[1], args[2], "--server="+a.URL)
			report, err = decodeStopReport(a.runTask(ctx, t))
			if err != nil {
				return cli.WithHints(fmt.Errorf("cannot check whether %s has the only replica of a memory bucket: %w", a.pod(i), err),
					"to restart it anyway, add "+clusterview.AcceptMemoryLossFlag), nil
			}
		}
		emptied = append(emptied, report.Emptied...)
	}
	return clusterview.RefuseEmptying(emptied), nil
}

// decodeStopReport reads the output of ok-to-stop, whatever its verdict. A server that never joined has an empty report.
func decodeStopReport(out string, failure error) (report clusterview.StopReport, err error) {
	switch {
	case exitedWith(failure, cli.ExitNotFound):
		return report, nil
	case failure != nil && !exitedWith(failure, cli.ExitConflict):
		return report, failure
	case out == "":
		return report, nil
	}
	err = json.Unmarshal([]byte(out), &report)
	return report, err
}
