package kube

import (
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// task is one command in a pod of its own, with the image, files, environment and patches of a workload.
type task struct {
	workload manifest
	args     []any
	data     string // the claim to mount as the data directory; "" mounts an empty one
	saved    string // a claim to mount at savedDir, or ""
}

const savedDir = "/saved"

// trial returns the workload's own command with another flag.
func trial(workload manifest, flag string) task {
	return task{workload: workload, args: field[[]any](containerOf(workload), "args")}.with(flag)
}

func (t task) with(flags ...any) task {
	t.args = slices.Concat(t.args, flags)
	return t
}

func (t task) manifest(name string) manifest {
	template := field[manifest](t.workload, "spec", "template")
	spec, container := maps.Clone(field[manifest](template, "spec")), maps.Clone(containerOf(t.workload))
	for _, key := range []string{"startupProbe", "readinessProbe", "livenessProbe", "lifecycle", "ports"} {
		delete(container, key)
	}
	container["args"] = t.args

	volumes := slices.Clone(field[[]any](spec, "volumes"))
	claim := func(name, claim string) manifest {
		return manifest{"name": name, "persistentVolumeClaim": manifest{"claimName": claim}}
	}
	for _, c := range field[[]any](t.workload, "spec", "volumeClaimTemplates") {
		if name := field[string](c, "metadata", "name"); name == dataVolume && t.data != "" {
			volumes = append(volumes, claim(name, t.data))
		} else {
			volumes = append(volumes, manifest{"name": name, "emptyDir": manifest{}})
		}
	}
	if t.saved != "" {
		volumes = append(volumes, claim("saved", t.saved))
		container["volumeMounts"] = append(slices.Clone(field[[]any](container, "volumeMounts")), manifest{"name": "saved", "mountPath": savedDir})
	}

	// The pod must fit beside the servers.
	if t.data == "" {
		container["resources"] = manifest{"requests": manifest{"cpu": "50m", "memory": "64Mi"}, "limits": field[manifest](container, "resources", "limits")}
	}
	delete(spec, "topologySpreadConstraints")
	spec["affinity"] = manifest{"nodeAffinity": field[manifest](spec, "affinity", "nodeAffinity")}
	spec["containers"], spec["volumes"], spec["restartPolicy"] = []any{container}, volumes, "Never"

	labels := manifest{}
	maps.Copy(labels, field[manifest](template, "metadata", "labels"))
	labels[componentLabel] = "task" // No Service or controller selects it.
	metadata := manifest{"name": name, "labels": labels, "annotations": field[manifest](template, "metadata", "annotations")}
	return manifest{"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
}

// runTask returns the output of a task, and deletes its pod.
func (a *applier) runTask(ctx context.Context, t task) (string, error) {
	name := a.Name + "-task-" + strings.ToLower(rand.Text()[:5])
	if err := a.send(ctx, []manifest{t.manifest(name)}, "create"); err != nil {
		return "", err
	}
	defer func() {
		if err := a.deletePods(context.WithoutCancel(ctx), name); err != nil {
			a.say("Warning: cannot delete pod %s: %v", name, err)
		}
	}()
	var pod object
	err := a.await(ctx, func() error {
		pod = object{}
		if err := a.get(ctx, &pod, "pod", name); err != nil {
			return err
		}
		switch c := pod.container(); {
		case c.Terminated != nil:
			return nil
		case c.Running != nil:
			return fmt.Errorf("pod %s has not finished; --timeout sets the limit", name)
		}
		return pod.failure(name, "")
	})
	if err != nil {
		return "", err
	}
	if pod.outOfMemory() {
		return "", pod.failure(name, "")
	}
	out, err := a.output(ctx, "logs", name, "--container="+containerName)
	if code := pod.container().Terminated.ExitCode; code != 0 {
		return out, &exitError{code, fmt.Sprintf("%s (exit code %d)", out, code)}
	}
	return out, err
}
