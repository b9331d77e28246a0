package kv

import (
	"regexp"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
)

const objectPrefix = "OBJ_"

// IsStore reports whether a stream holds a bucket or an object store. The server chooses the replica count of those.
func IsStore(stream string) bool { return IsBucket(stream) || strings.HasPrefix(stream, objectPrefix) }

// ReplicasArgs returns the command that sets the replica count of a bucket or an object store.
func ReplicasArgs(stream string, replicas int) []string {
	if bucket, ok := BucketName(stream); ok {
		return []string{"cleat", "kv", "edit", bucket, "--replicas", strconv.Itoa(replicas)}
	}
	return []string{"nats", "stream", "edit", stream, "--replicas", strconv.Itoa(replicas), "--metadata", api.MetadataReplicasAsked + "="}
}

var plainName = regexp.MustCompile(`^[\w-]+$`)

// ReplicasCommand is ReplicasArgs as one line. It has a placeholder for a name that a shell would interpret.
func ReplicasCommand(stream string, replicas int) string {
	args := ReplicasArgs(stream, replicas)
	if !plainName.MatchString(stream) {
		args[3] = "NAME"
	}
	return strings.Join(args, " ")
}
