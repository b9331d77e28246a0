package kube

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
)

const zoneLabel = "topology.kubernetes.io/zone"

// layoutWarnings returns the risks in a cluster whose pods are ready.
func (a *applier) layoutWarnings(ctx context.Context, s state) []string {
	all := slices.Concat(a.nodeWarnings(s), a.zoneWarnings(ctx, s), a.sizeWarnings(s))
	for _, i := range ordinals(s.pods) {
		if s.pods[i].outOfMemory() {
			all = append(all, fmt.Sprintf("pod %s has restarted, because it %s", a.pod(i), s.pods[i].describeKill()))
		}
	}
	for _, i := range ordinals(s.claims) {
		if i >= a.want.count && !s.claims[i].deleting() {
			all = append(all, fmt.Sprintf("kept the volume of %s, because the cluster has not approved its deletion; if you do not need it: %s",
				a.pod(i), a.suggest("delete", "pvc", a.claim(i))))
		}
	}
	return all
}

// podsBy groups the servers' pods by the place of their nodes. It leaves out those whose place is "".
func (a *applier) podsBy(s state, place func(node string) string) map[string][]string {
	groups := map[string][]string{}
	for i := range a.want.count {
		if name := place(s.pods[i].Spec.NodeName); name != "" {
			groups[name] = append(groups[name], a.pod(i))
		}
	}
	return groups
}

func (a *applier) nodeWarnings(s state) (all []string) {
	groups := a.podsBy(s, func(node string) string { return node })
	for _, node := range slices.Sorted(maps.Keys(groups)) {
		if pods := groups[node]; len(pods) > 1 {
			all = append(all, fmt.Sprintf("several servers share a node, so its loss can cost the quorum: %s run on %s. "+
				`See "Spread the servers" in docs/kubernetes.md`, strings.Join(pods, ", "), node))
		}
	}
	return all
}

// zoneWarnings names a zone without which there is no majority. It tolerates smaller groups, because five servers in three
// zones cannot avoid them.
func (a *applier) zoneWarnings(ctx context.Context, s state) (all []string) {
	nodes, err := a.list(ctx, "nodes")
	if forbidden(err) {
		return nil
	} else if err != nil {
		return []string{fmt.Sprintf("cannot read the nodes to check the servers' spread: %v", err)}
	}
	zones := map[string]string{}
	for _, n := range nodes {
		zones[n.Metadata.Name] = n.Metadata.Labels[zoneLabel]
	}
	groups := a.podsBy(s, func(node string) string { return zones[node] })
	for _, zone := range slices.Sorted(maps.Keys(groups)) {
		if pods := groups[zone]; 2*len(pods) >= a.want.count {
			all = append(all, fmt.Sprintf("%d of %d servers share the zone %s, so its loss costs the quorum: %s. "+
				`See "Spread the servers" in docs/kubernetes.md`, len(pods), a.want.count, zone, strings.Join(pods, ", ")))
		}
	}
	return all
}
