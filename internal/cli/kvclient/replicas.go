package kvclient

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
)

// SingleReplicaNote says that a bucket or an object store in a cluster has one replica, why, and how to add more. It returns
// "" for any other stream, or if the server does not answer.
func (c Client) SingleReplicaNote(ctx context.Context, stream string) string {
	var info api.StreamInfo
	if !kv.IsStore(stream) || c.Request(ctx, "STREAM.INFO."+stream, nil, &info) != nil {
		return ""
	}
	if info.Config.Replicas > 1 || info.Cluster == nil || info.Cluster.Name == "" || c.Conn.ConnectedClusterName() == "" {
		return ""
	}
	return DescribeSingleReplica(c.Target, stream, info.Config.Metadata[api.MetadataReplicasReason])
}

// DescribeSingleReplica is the text of SingleReplicaNote. reason may be empty.
func DescribeSingleReplica(t cli.Target, stream, reason string) string {
	text := kv.Label(stream) + " has one replica, so it is unavailable whenever its server is down, and lost with that server's data"
	if reason != "" {
		text += "\n  reason: " + reason
	}
	return fmt.Sprintf("%s\n  to replicate it on three servers: %s", text, t.Command(kv.ReplicasArgs(stream, api.DefaultReplicas)...))
}

// OutOfSpaceHint is the advice for a restore that has failed with OutOfSpace.
const OutOfSpaceHint = "free space, or restore with one replica: add --replicas 1; buckets that were restored already keep their replicas until you edit them"

// OutOfSpace reports whether a restore has failed because of a quota or a server's storage limit. A restore that has begun
// reports that only in its description.
func OutOfSpace(err error) bool {
	reply, ok := errors.AsType[*jetstream.APIError](err)
	if !ok {
		return false
	}
	for _, cause := range []*api.Error{api.ErrAccountResourcesExceeded, api.ErrInsufficientResources, api.ErrStorageResourcesExceeded, api.ErrMemoryResourcesExceeded} {
		if strings.Contains(reply.Description, cause.Description) {
			return true
		}
	}
	return strings.Contains(reply.Description, reservedCause)
}
