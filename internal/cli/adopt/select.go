package adopt

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cleatkv/cleat/internal/kv"
)

// errNotFound is returned when a selected name matches no stream of the old side.
var errNotFound = errors.New("the old server has no stream, bucket or object store of that name")

// selectStreams resolves the names of streams, buckets and object stores to streams of the old side. Without names it
// returns all streams.
func selectStreams(ctx context.Context, from *Side, wanted []string) ([]string, error) {
	all, err := from.names(ctx)
	if err != nil || len(wanted) == 0 {
		return all, err
	}
	known := make(map[string]bool)
	for _, name := range all {
		known[name] = true
	}
	var names []string
	for _, w := range wanted {
		switch {
		case known[w]:
			names = append(names, w)
		case known[kv.StreamName(w)]:
			names = append(names, kv.StreamName(w))
		case known["OBJ_"+w]:
			names = append(names, "OBJ_"+w)
		default:
			return nil, fmt.Errorf("%w: %s", errNotFound, w)
		}
	}
	return names, nil
}

// missingOnOldSide lists the selected streams that were switched to cleat and no longer exist on the old server.
func missingOnOldSide(ctx context.Context, from, to *Side, wanted []string) (missing []string, err error) {
	there, err := from.names(ctx)
	if err != nil {
		return nil, err
	}
	streams, err := listAll(ctx, to, "STREAM.LIST", func(i info) string { return i.Config.name() })
	if err != nil {
		return nil, fmt.Errorf("new side: %w", err)
	}
	for _, i := range streams {
		name := i.Config.name()
		if i.Config.metadata()[metaAdopted] != "" && !slices.Contains(there, name) && (len(wanted) == 0 || selected(name, wanted)) {
			missing = append(missing, name)
		}
	}
	return missing, nil
}

// selected reports whether a stream matches one of the wanted names.
func selected(name string, wanted []string) bool {
	return slices.ContainsFunc(wanted, func(w string) bool { return name == w || name == kv.StreamName(w) || name == "OBJ_"+w })
}
