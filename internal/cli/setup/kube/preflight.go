package kube

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"reflect"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/setup"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/internal/sys/wholefile"
)

// targetFile records the Kubernetes cluster to which a directory was first applied.
const targetFile = ".cleat-kubernetes"

// target identifies a Kubernetes cluster. A context's name does not, because each workstation chooses its own.
type target struct {
	UID    string `json:"uid,omitempty"` // of the namespace kube-system, if the user may read it
	Server string `json:"server"`
}

func (t target) same(other target) bool {
	if t.UID != "" && other.UID != "" {
		return t.UID == other.UID
	}
	return t.Server == other.Server
}

// forbidden reports whether the API server refused a request with that reason. kubectl has no exit code for it.
func forbidden(err error) bool {
	return err != nil && strings.Contains(err.Error(), "Error from server (Forbidden)")
}

// checkTarget refuses another Kubernetes cluster than the recorded one. It also fixes the context for this run, because
// another terminal may switch the current one.
func (a *applier) checkTarget(ctx context.Context) error {
	// In a pod, kubectl has no configuration. Any other failure recurs below.
	config, _ := a.output(ctx, "config", "view", "--minify", "--output=jsonpath={.clusters[0].cluster.server} {.current-context}")
	server, current, _ := strings.Cut(config, " ")
	if a.Context == "" {
		a.Context = current
	}
	var system object
	if err := a.get(ctx, &system, "namespace", "kube-system"); err != nil && !forbidden(err) {
		return err
	}
	found := target{system.Metadata.UID, server}

	path := filepath.Join(a.Dir, targetFile)
	text, err := wholefile.Read(path)
	if errors.Is(err, fs.ErrNotExist) || a.OtherCluster {
		a.newTarget = &found
		return nil
	}
	var recorded target
	if err == nil {
		err = json.Unmarshal(text, &recorded)
	}
	if err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	if !recorded.same(found) {
		return fmt.Errorf("nothing was changed: context %q is another Kubernetes cluster than the one that this directory first used, at %s. "+
			"Select that one with --context, or move to this one with --other-cluster", a.Context, recorded.Server)
	}
	return nil
}

// checkAncestry refuses an outdated directory. It runs before each "kubectl apply", because a colleague may have applied
// a newer one in the meantime.
func (a *applier) checkAncestry(ctx context.Context) error {
	var installed object
	if err := a.get(ctx, &installed, "configmap", a.Name+"-installed"); err != nil {
		return err
	}
	if id := installed.Data["id"]; installed.exists() && !a.Overwrite && !setup.Descends(a.IDs, id) {
		return fmt.Errorf("this directory is outdated: the cluster has files from a later or different run of cleat init (%s). "+
			"Repeat your change in the current copy. If that is lost, see docs/kubernetes.md, which uses --overwrite", id)
	}
	return nil
}

// prepare records the target, and creates what a new pod would need. It changes nothing that a running pod uses.
func (a *applier) prepare(ctx context.Context) error {
	if a.newTarget != nil {
		text, err := json.Marshal(a.newTarget)
		if err == nil {
			err = durable.Replace(vfs.Default, filepath.Join(a.Dir, targetFile), ".tmp", append(text, '\n'))
		}
		if err != nil {
			return err
		}
	}
	a.say("Applying %s to namespace %s of context %s", a.Name, a.Namespace, a.Context)
	// The namespace is not in the kustomization, where "kubectl delete -k" would delete the volumes with it.
	var namespace object
	err := a.get(ctx, &namespace, "namespace", a.Namespace)
	if err == nil && !namespace.exists() {
		err = a.do(ctx, "create", "namespace", a.Namespace)
	} else if forbidden(err) {
		err = nil
	}
	if err != nil {
		return err
	}
	if err := a.send(ctx, a.want.all, "apply", "--dry-run=server"); err != nil {
		return cli.WithHints(err, a.resizeHints()...)
	}
	// What remains are the files with a hash in their name, and the operator's additions, such as a service account.
	return a.send(ctx, a.want.without(func(m manifest) bool {
		return field[string](m, "metadata", "labels", managerLabel) == manager && !field[bool](m, "immutable")
	}), "apply")
}

// tryServer checks the image and the configuration in a pod of their own, so that a mistake stops no server.
func (a *applier) tryServer(ctx context.Context) error {
	_, err := a.runTask(ctx, trial(a.want.servers, "-t"))
	switch {
	case forbidden(err): // For example, by a quota. A mistake then stops one server.
		a.say("Warning: cannot try the configuration in a pod: %v", err)
	case lacksResources(err):
		return fmt.Errorf("no server was changed, because the pod that tries the new files cannot run: %w", err)
	case err != nil:
		return fmt.Errorf("no server was changed, because the image or configuration does not work: %w", err)
	}
	return nil
}

// tryBackup checks the backup's target. A failure is an error only if the target or its credentials are new, so that an
// outage of S3 never prevents revoking a user.
func (a *applier) tryBackup(ctx context.Context) error {
	if a.want.backup == nil {
		return nil
	}
	_, failure := a.runTask(ctx, trial(a.want.backup, "--check-target"))
	if failure == nil {
		return nil
	}
	var live manifest
	if err := a.get(ctx, &live, "deployment", nameOf(a.want.backup)); err != nil {
		return err
	}
	changed := !reflect.DeepEqual(containerOf(live)["envFrom"], containerOf(a.want.backup)["envFrom"])
	if changed && !forbidden(failure) && !a.IgnoreBackup {
		verdict := "does not work"
		if lacksResources(failure) {
			verdict = "cannot be checked"
		}
		return fmt.Errorf("no server was changed, because the new backup target %s: %w; to continue anyway, add --ignore-backup", verdict, failure)
	}
	a.say("Warning: the check of the backup target failed: %v", failure)
	return nil
}
