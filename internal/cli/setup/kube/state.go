package kube

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/cli/clusterview"
)

// object has the fields that this package reads from live objects of any kind.
type object struct {
	Kind     string
	Metadata struct {
		Name, UID, DeletionTimestamp string
		Generation                   int64
		Labels                       map[string]string
	}
	Data map[string]string
	Spec struct {
		Replicas             int
		VolumeClaimTemplates []object
		NodeName             string
		Containers           []container
		Volumes              []volume
		Resources            resources
	}
	Status struct {
		ObservedGeneration                           int64
		UpdateRevision                               string
		Replicas, UpdatedReplicas, AvailableReplicas int
		Conditions                                   []condition
		ContainerStatuses                            []containerStatus
		Reason, Message                              string // of a pod that has failed, such as an evicted one
		Capacity                                     map[string]string
	}
}

type condition struct{ Type, Status, Message string }

type resources struct{ Requests, Limits map[string]string }

type container struct {
	Name      string
	Resources resources
}

type volume struct {
	Projected struct {
		Sources []struct{ Secret struct{ Name string } }
	}
}

type containerStatus struct {
	Name             string
	State, LastState containerState
}

type containerState struct {
	Running    *struct{}
	Waiting    *struct{ Reason, Message string }
	Terminated *termination
}

type termination struct {
	ExitCode int
	Reason   string
}

func (o object) exists() bool   { return o.Metadata.Name != "" }
func (o object) deleting() bool { return o.Metadata.DeletionTimestamp != "" }

// containerStatus returns the status of cleat's container in a pod.
func (o object) containerStatus() containerStatus {
	for _, c := range o.Status.ContainerStatuses {
		if c.Name == containerName {
			return c
		}
	}
	return containerStatus{}
}

func (o object) container() containerState { return o.containerStatus().State }

func (o object) running() bool { return !o.deleting() && o.container().Running != nil }

func (o object) ready() bool {
	return o.running() && slices.ContainsFunc(o.Status.Conditions, func(c condition) bool { return c.Type == "Ready" && c.Status == "True" })
}

// state is the StatefulSet with its pods and claims, by ordinal.
type state struct {
	set          object
	pods, claims map[int]object
}

func ordinals(objects map[int]object) []int { return slices.Sorted(maps.Keys(objects)) }

func (a *applier) pod(i int) string   { return a.Name + "-" + strconv.Itoa(i) }
func (a *applier) claim(i int) string { return dataVolume + "-" + a.pod(i) }

// ordinal is the inverse of pod. It returns -1 for other names.
func (a *applier) ordinal(pod string) int {
	if i, err := strconv.Atoi(strings.TrimPrefix(pod, a.Name+"-")); err == nil && i >= 0 && a.pod(i) == pod {
		return i
	}
	return -1
}

func (a *applier) list(ctx context.Context, what ...string) ([]object, error) {
	var list struct{ Items []object }
	err := a.get(ctx, &list, what...)
	return list.Items, err
}

// selector selects this cluster's objects that have another label.
func (a *applier) selector(label, value string) string {
	return "--selector=" + instanceLabel + "=" + a.Name + "," + label + "=" + value
}

// observe finds objects by name, as the StatefulSet does, because a claim that was made by hand has no labels.
func (a *applier) observe(ctx context.Context) (state, error) {
	items, err := a.list(ctx, "statefulsets,pods,persistentvolumeclaims")
	s := state{pods: map[int]object{}, claims: map[int]object{}}
	for _, o := range items {
		name := o.Metadata.Name
		switch i := a.ordinal(strings.TrimPrefix(name, dataVolume+"-")); {
		case o.Kind == "StatefulSet" && name == a.Name:
			s.set = o
		case i < 0:
		case o.Kind == "Pod" && name == a.pod(i):
			s.pods[i] = o
		case o.Kind == "PersistentVolumeClaim" && name == a.claim(i):
			s.claims[i] = o
		}
	}
	return s, err
}

// awaitState waits for a state that passes the check, and in which the controller has seen the StatefulSet's last change.
func (a *applier) awaitState(ctx context.Context, check func(state) error) error {
	return a.await(ctx, func() error {
		s, err := a.observe(ctx)
		if err != nil {
			return err
		}
		if s.set.Status.ObservedGeneration < s.set.Metadata.Generation {
			return errors.New("the StatefulSet controller has not seen the change")
		}
		return check(s)
	})
}

// admin runs "cleat cluster" in the first pod that is ready. Each pod has the password that its own server expects, so
// this works while that password changes.
func (a *applier) admin(ctx context.Context, s state, args ...string) (string, error) {
	for _, i := range ordinals(s.pods) {
		if s.pods[i].ready() {
			return a.cleat(ctx, a.pod(i), append([]string{"cluster"}, args...)...)
		}
	}
	return "", errors.New("no pod is ready")
}

// status returns the cluster's status. A critical problem, such as a lost bucket, is an error.
func (a *applier) status(ctx context.Context, s state) (status clusterview.StatusRecord, err error) {
	out, err := a.admin(ctx, s, "status", "--output=json")
	if err = cmp.Or(err, json.Unmarshal([]byte(out), &status)); err != nil {
		return status, err
	}
	for _, p := range status.Problems {
		if p.Level == clusterview.LevelNames[clusterview.Critical] {
			return status, errors.New(p.Text)
		}
	}
	if status.Meta == nil {
		return status, errors.New("the user admin cannot see the meta group")
	}
	return status, nil
}

func isMember(status clusterview.StatusRecord, name string) bool {
	return slices.ContainsFunc(status.Servers, func(s clusterview.ServerRecord) bool { return s.Name == name && !s.Removed })
}

func isOnline(status clusterview.StatusRecord, name string) bool {
	return slices.ContainsFunc(status.Servers, func(s clusterview.ServerRecord) bool { return s.Name == name && s.Online })
}
