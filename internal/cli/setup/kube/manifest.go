package kube

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"go.yaml.in/yaml/v3"
)

// These names are those of the templates in package setup.
const (
	containerName  = "cleat"
	dataVolume     = "data"
	configFlag     = "--config=/etc/cleat/cleat.conf"
	instanceLabel  = "app.kubernetes.io/instance"
	componentLabel = "app.kubernetes.io/component"
	managerLabel   = "app.kubernetes.io/managed-by"
	manager        = "cleat-init"
)

// manifest is an object that is sent to Kubernetes, or a part of one. It is untyped, so that it keeps every patch.
type manifest = map[string]any

// field returns the value at a path, or the zero value if there is none of that type.
func field[T any](from any, path ...string) T {
	for _, key := range path {
		m, _ := from.(manifest)
		from = m[key]
	}
	value, _ := from.(T)
	return value
}

func nameOf(m manifest) string { return field[string](m, "metadata", "name") }

// containerOf returns cleat's container in a StatefulSet or Deployment, or nil.
func containerOf(workload manifest) manifest {
	for _, c := range field[[]any](workload, "spec", "template", "spec", "containers") {
		if field[string](c, "name") == containerName {
			return field[manifest](c)
		}
	}
	return nil
}

// rendering is the output of kustomize.
type rendering struct {
	all     []manifest
	servers manifest // the StatefulSet
	backup  manifest // the Deployment, or nil
	count   int      // of servers
}

func (r *rendering) find(kind, name string) manifest {
	for _, m := range r.all {
		if m["kind"] == kind && nameOf(m) == name {
			return m
		}
	}
	return nil
}

func (r *rendering) without(drop func(manifest) bool) []manifest {
	return slices.DeleteFunc(slices.Clone(r.all), drop)
}

// render builds the kustomization once, so that an edit during the run has no effect.
func (a *applier) render(ctx context.Context) error {
	text, err := a.kubectl(ctx, nil, "kustomize", a.Dir)
	if err != nil {
		return err
	}
	r := &a.want
	for decoder := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var m manifest
		if err := decoder.Decode(&m); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return fmt.Errorf("read the output of kubectl kustomize: %w", err)
		}
		r.all = append(r.all, m)
	}
	r.servers, r.backup = r.find("StatefulSet", a.Name), r.find("Deployment", a.Name+"-backup")
	r.count = field[int](r.servers, "spec", "replicas")
	retention := field[manifest](r.servers, "spec", "persistentVolumeClaimRetentionPolicy")
	switch {
	case containerOf(r.servers) == nil, field[string](r.servers, "metadata", "namespace") != a.Namespace,
		r.backup != nil && containerOf(r.backup) == nil:
		return fmt.Errorf("the kustomization must keep the StatefulSet %s, the namespace %s and the containers named %s", a.Name, a.Namespace, containerName)
	case r.count != a.Servers:
		return fmt.Errorf("the kustomization has %d replicas instead of %d; remove that patch, and use cleat init --servers", r.count, a.Servers)
	case retention["whenDeleted"] == "Delete", retention["whenScaled"] == "Delete":
		return errors.New("the kustomization has a retention policy that deletes volumes; remove that patch")
	}
	return nil
}
