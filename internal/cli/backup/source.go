package backup

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

const (
	windowSize = 2 << 20
	chunkWait  = 15 * time.Second // at least; the server may have to skip a long run of deleted messages
)

// source makes the JetStream API requests of backups and restores.
type source struct{ kvclient.Client }

func (s source) request(ctx context.Context, subject string, body, into any) error {
	return s.Explain(s.Request(ctx, subject, body, into))
}

func (s source) info(ctx context.Context, name string) (*api.StreamInfo, error) {
	info := new(api.StreamInfo)
	return info, s.request(ctx, "STREAM.INFO."+name, struct{}{}, info)
}

// selects reports whether a stream is among those selected for backup. The selection may name the stream or its bucket.
func selects(selection []string, stream string) bool {
	if len(selection) == 0 {
		return stream != kv.StreamName(LockBucket)
	}
	bucket, ok := kv.BucketName(stream)
	return slices.Contains(selection, stream) || ok && slices.Contains(selection, bucket)
}

// page is a reply to STREAM.LIST.
type page struct {
	Total   int               `json:"total"`
	Streams []*api.StreamInfo `json:"streams"`
	Missing []string          `json:"missing"`
	Origin  api.ListOrigin    `json:"cleat_origin"` // zero from servers up to 0.3
}

func (p *page) owner() Owner { return Owner{p.Origin.Cluster, p.Origin.Account} }

func (s source) list(ctx context.Context, offset int) (*page, error) {
	p := new(page)
	err := s.API().RequestWithHeader(ctx, "STREAM.LIST", nats.Header{api.HeaderIdentity: {"true"}}, fmt.Appendf(nil, `{"offset":%d}`, offset), p)
	if err != nil {
		return nil, fmt.Errorf("list streams: %w", s.Explain(err))
	}
	return p, nil
}

// origin returns the cluster's identity and time. It requests a page beyond the end of the stream list, so the server
// reads no stream.
func (s source) origin(ctx context.Context) (*page, error) { return s.list(ctx, math.MaxInt32) }

// snapshot is a reader for a consistent copy of a stream, which the server sends in chunks.
type snapshot struct {
	Config api.StreamConfig `json:"config"`
	State  api.StreamState  `json:"state"`

	*natskv.Download `json:"-"`
}

// snapshot starts a copy. The caller must close it.
func (s source) snapshot(ctx context.Context, name string) (*snapshot, error) {
	snap := new(snapshot)
	var err error
	snap.Download, err = s.API().Download(ctx, name, natskv.DownloadOptions{WindowBytes: windowSize, Wait: chunkWait}, snap)
	return snap, s.Explain(err)
}

func isNotFound(err error) bool { return natskv.HasCode(err, jetstream.JSErrCodeStreamNotFound) }

func isError(err error, e *api.Error) bool {
	return natskv.HasCode(err, jetstream.ErrorCode(e.ErrCode))
}
