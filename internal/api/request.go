package api

import "time"

// typePrefix begins the type of every reply.
const typePrefix = "io.nats.jetstream.api.v1."

// Header begins every reply: its type, and the error if it is one.
type Header struct {
	Type  string `json:"type"`
	Error *Error `json:"error,omitempty"`

	// Partial is set if the user may not read all keys that the request could match, even if no such key exists.
	Partial bool `json:"cleat_partial,omitempty"`
}

// ReplyHeader makes the header of a reply of the kind, such as "stream_info_response".
func ReplyHeader(kind string) Header { return Header{Type: typePrefix + kind} }

// Page is the paging part of list replies, always emitted.
type Page struct {
	Total  int `json:"total"`
	Offset int `json:"offset"`
	Limit  int `json:"limit"`
}

// Page sizes.
const (
	NamesPage   = 1024
	ListPage    = 256
	SubjectPage = 100_000
)

// Slice clamps the offset to the total and returns the bounds of the page.
func (p *Page) Slice() (from, to int) {
	p.Offset = min(max(p.Offset, 0), p.Total)
	return p.Offset, min(p.Offset+p.Limit, p.Total)
}

// AccountInfoResponse answers INFO.
type AccountInfoResponse struct {
	Header
	AccountTier
	Domain string                 `json:"domain,omitempty"`
	API    APIStats               `json:"api"`
	Tiers  map[string]AccountTier `json:"tiers,omitempty"`

	// RaisesReplicas is set if a request for one replica states no preference, unless MetadataReplicasAsked makes it exact.
	RaisesReplicas bool `json:"cleat_raises_replicas,omitempty"`
}

// AccountTier is what an account uses, and may use.
type AccountTier struct {
	Memory          uint64        `json:"memory"`
	Storage         uint64        `json:"storage"`
	ReservedMemory  uint64        `json:"reserved_memory"`
	ReservedStorage uint64        `json:"reserved_storage"`
	Streams         int           `json:"streams"`
	Consumers       int           `json:"consumers"`
	Limits          AccountLimits `json:"limits"`
}

// AccountLimits are the JetStream limits of an account; -1 is none.
type AccountLimits struct {
	MaxMemory            int64 `json:"max_memory"`
	MaxStorage           int64 `json:"max_storage"`
	MaxStreams           int   `json:"max_streams"`
	MaxConsumers         int   `json:"max_consumers"`
	MaxAckPending        int   `json:"max_ack_pending"`
	MemoryMaxStreamBytes int64 `json:"memory_max_stream_bytes"`
	StoreMaxStreamBytes  int64 `json:"storage_max_stream_bytes"`
	MaxBytesRequired     bool  `json:"max_bytes_required"`
}

// Unlimited are the limits of an account that has none.
var Unlimited = AccountLimits{
	MaxMemory: -1, MaxStorage: -1, MaxStreams: -1, MaxConsumers: -1,
	MaxAckPending: -1, MemoryMaxStreamBytes: -1, StoreMaxStreamBytes: -1,
}

// APIStats counts API calls.
type APIStats struct {
	Level    int    `json:"level"`
	Total    uint64 `json:"total"`
	Errors   uint64 `json:"errors"`
	Inflight uint64 `json:"inflight,omitempty"`
}

// StreamConfigRequest is the body of STREAM.CREATE and STREAM.UPDATE.
type StreamConfigRequest struct {
	StreamConfig
	Pedantic bool `json:"pedantic,omitempty"`

	// Expected makes an update a compare-and-swap: the stream must still have this configuration.
	Expected *StreamConfig `json:"cleat_expected,omitempty"`
}

// StreamCreateResponse answers STREAM.CREATE and, without DidCreate, STREAM.UPDATE.
type StreamCreateResponse struct {
	Header
	*StreamInfo
	DidCreate bool `json:"did_create,omitempty"`
}

// StreamInfoRequest is the body of STREAM.INFO.
type StreamInfoRequest struct {
	Offset         int    `json:"offset"`
	DeletedDetails bool   `json:"deleted_details,omitempty"`
	SubjectsFilter string `json:"subjects_filter,omitempty"`
	KeyCounts      bool   `json:"key_counts,omitempty"` // cleat only; asks for StreamInfo.KeyCounts

	// Events asks for the events that concern SubjectsFilter, instead of its subjects.
	Events bool `json:"cleat_events,omitempty"`
}

// HeaderGettable asks a STREAM.INFO which keys of the bucket the user may get; any value will do. The reply has the same header
// with a subject.Scope. It is a hint that lets a client skip an optional read instead of causing a permission violation.
const HeaderGettable = "Cleat-Gettable"

// StreamInfoResponse answers STREAM.INFO.
type StreamInfoResponse struct {
	Header
	Page
	*StreamInfo
	Events []BucketEvent `json:"cleat_events,omitempty"`
}

// SuccessResponse answers the calls that only succeed or fail.
type SuccessResponse struct {
	Header
	Success bool `json:"success,omitempty"`
}

// AccountPurgeResponse is the reply of ACCOUNT.PURGE.
type AccountPurgeResponse struct {
	Header
	Initiated bool `json:"initiated,omitempty"`
}

// StreamPurgeRequest is the body of STREAM.PURGE.
type StreamPurgeRequest struct {
	Seq    uint64 `json:"seq,omitempty"`
	Filter string `json:"filter,omitempty"`
	Keep   uint64 `json:"keep,omitempty"`
}

// StreamPurgeResponse answers STREAM.PURGE.
type StreamPurgeResponse struct {
	Header
	Success bool   `json:"success,omitempty"`
	Purged  uint64 `json:"purged"`
}

// StreamListRequest is the body of STREAM.NAMES and STREAM.LIST.
type StreamListRequest struct {
	Offset  int    `json:"offset"`
	Subject string `json:"subject,omitempty"`
}

// StreamNamesResponse answers STREAM.NAMES.
type StreamNamesResponse struct {
	Header
	Page
	Streams []string `json:"streams"`
}

// StreamListResponse answers STREAM.LIST.
type StreamListResponse struct {
	Header
	Page
	Streams []*StreamInfo     `json:"streams"`
	Missing []string          `json:"missing,omitempty"`
	Offline map[string]string `json:"offline,omitempty"`

	// Unavailable is cleat's extension. It describes the streams in Missing.
	Unavailable []UnavailableStream `json:"unavailable,omitempty"`

	Origin *ListOrigin `json:"cleat_origin,omitempty"` // if the request has HeaderIdentity
}

// UnavailableStream is what the meta group knows about a stream whose state no server can report.
type UnavailableStream struct {
	Name        string       `json:"name"`
	Description string       `json:"description,omitempty"`
	Created     time.Time    `json:"created"`
	Replicas    int          `json:"num_replicas"`
	Cluster     *ClusterInfo `json:"cluster,omitempty"`
	Lost        string       `json:"lost,omitempty"` // if it is lost for good: why, and what to do
}

// MsgGetRequest is the body of STREAM.MSG.GET and DIRECT.GET.
type MsgGetRequest struct {
	Seq       uint64     `json:"seq,omitempty"`
	LastFor   string     `json:"last_by_subj,omitempty"`
	NextFor   string     `json:"next_by_subj,omitempty"`
	Batch     int        `json:"batch,omitempty"`
	MaxBytes  int        `json:"max_bytes,omitempty"`
	StartTime *time.Time `json:"start_time,omitempty"`
	MultiLast []string   `json:"multi_last,omitempty"`
	UpToSeq   uint64     `json:"up_to_seq,omitempty"`
	UpToTime  *time.Time `json:"up_to_time,omitempty"`
	NoHeaders bool       `json:"no_hdr,omitempty"`
}

// MsgGetResponse answers STREAM.MSG.GET.
type MsgGetResponse struct {
	Header
	Message *StoredMessage `json:"message,omitempty"`
}

// StoredMessage is a message with its place in the stream.
type StoredMessage struct {
	Subject string    `json:"subject"`
	Seq     uint64    `json:"seq"`
	Header  []byte    `json:"hdrs,omitempty"`
	Data    []byte    `json:"data,omitempty"`
	Time    time.Time `json:"time"`
}

// MsgDeleteRequest is the body of STREAM.MSG.DELETE.
type MsgDeleteRequest struct {
	Seq     uint64 `json:"seq"`
	NoErase bool   `json:"no_erase,omitempty"`
}

// PeerRemoveRequest is the body of PEER.REMOVE and PEER.EVACUATE.
type PeerRemoveRequest struct {
	Peer string `json:"peer"`
}

// ServerRemoveRequest is the body of SERVER.REMOVE and SERVER.EVACUATE. With PeerID the name does not count.
type ServerRemoveRequest struct {
	Peer   string `json:"peer"`
	PeerID string `json:"peer_id,omitempty"`
}

// StreamMoveRequest is the body of ACCOUNT.STREAM.MOVE.
type StreamMoveRequest struct {
	Server  string   `json:"server,omitempty"` // that a replica is to leave
	Cluster string   `json:"cluster,omitempty"`
	Domain  string   `json:"domain,omitempty"`
	Tags    []string `json:"tags,omitempty"` // of the one that it goes to, besides those of the placement
}

// StepDownRequest is the body of the LEADER.STEPDOWN family.
type StepDownRequest struct {
	Placement *Placement `json:"placement,omitempty"`
}

// StreamSnapshotRequest is the body of STREAM.SNAPSHOT.
type StreamSnapshotRequest struct {
	DeliverSubject string `json:"deliver_subject"`
	NoConsumers    bool   `json:"no_consumers,omitempty"`
	ChunkSize      int    `json:"chunk_size,omitempty"`
	WindowSize     int    `json:"window_size,omitempty"`
	Check          bool   `json:"jsck,omitempty"` // every message is checked in any case
}

// StreamSnapshotResponse answers it; the backup follows.
type StreamSnapshotResponse struct {
	Header
	Config *StreamConfig `json:"config"`
	State  *StreamState  `json:"state"`
}

// StreamRestoreRequest is the body of STREAM.RESTORE: what the stream was when the backup was made.
type StreamRestoreRequest struct {
	Config StreamConfig `json:"config"`
	State  StreamState  `json:"state"`
	Part   *RestorePart `json:"cleat_part,omitempty"`

	// ReplaceEmpty lets the restored stream take the place of one that has never been written to.
	ReplaceEmpty bool `json:"cleat_replace_empty,omitempty"`
}

// RestorePart makes a stream of several backups, each with what came behind the one before. Between them the stream can be
// read; it stays as it is if one of them ends early.
type RestorePart struct {
	After uint64 `json:"after"`          // the stream's last sequence so far, 0 with the first part
	Last  bool   `json:"last,omitempty"` // the stream is whole then, and gets its configuration and its consumers
}

// StreamRestoreResponse says where to send the backup to.
type StreamRestoreResponse struct {
	Header
	DeliverSubject string `json:"deliver_subject"`
	Part           bool   `json:"cleat_part,omitempty"` // it is taken as a part; servers that know of none do not say so

	// MaxBytes is set if the server has raised the size limit for the restore, to the size in the request's State.
	MaxBytes int64 `json:"cleat_max_bytes,omitempty"`
}
