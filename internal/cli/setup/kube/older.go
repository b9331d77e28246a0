package kube

import (
	"context"
	"strings"

	"github.com/cleatkv/cleat/internal/cli"
)

// This file has the fallbacks for the images of versions 0.6 and 0.7. The texts that it matches are those of releases, so
// they cannot change.

func lacksTargetCheck(err error) bool {
	return exitedWith(err, cli.ExitUsage) && strings.Contains(err.Error(), "unknown flag: --check-target")
}

func lacksVolumeCommand(err error) bool {
	return exitedWith(err, cli.ExitUsage) && strings.Contains(err.Error(), `unknown command "kubernetes"`)
}

// inspectVolume looks for a log in the volume of a running server.
func (a *applier) inspectVolume(ctx context.Context, i int) (string, error) {
	_, err := a.cleat(ctx, a.pod(i), "inspect", "wal", a.DataDir, configFlag)
	switch {
	case err == nil, strings.Contains(err.Error(), "is in use"):
		return VolumeUsed, nil
	case strings.HasSuffix(err.Error(), a.DataDir+": no segments"):
		return VolumeEmpty, nil
	}
	return "", err
}

// previewWithoutFlag runs a recovery that has not been accepted, which fails after its report. It drops the advice at the
// end, which is meant for an operator on a host.
func (a *applier) previewWithoutFlag(ctx context.Context, recovery task) (string, error) {
	out, err := a.runTask(ctx, recovery)
	if !exitedWith(err, cli.ExitConflict) {
		return out, err
	}
	report, _, _ := strings.Cut(out, "\ncleat: error: nothing was changed\n")
	return report, nil
}
