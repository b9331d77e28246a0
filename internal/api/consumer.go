package api

import (
	"strings"
	"time"
)

// ConsumerConfig is the configuration of a consumer. Members without omitempty are always
// emitted.
type ConsumerConfig struct {
	Durable            string            `json:"durable_name,omitempty"`
	Name               string            `json:"name,omitempty"`
	Description        string            `json:"description,omitempty"`
	DeliverPolicy      DeliverPolicy     `json:"deliver_policy"`
	OptStartSeq        uint64            `json:"opt_start_seq,omitempty"`
	OptStartTime       *time.Time        `json:"opt_start_time,omitempty"`
	AckPolicy          AckPolicy         `json:"ack_policy"`
	AckWait            time.Duration     `json:"ack_wait,omitempty"`
	MaxDeliver         int               `json:"max_deliver,omitempty"`
	BackOff            []time.Duration   `json:"backoff,omitempty"`
	FilterSubject      string            `json:"filter_subject,omitempty"`
	FilterSubjects     []string          `json:"filter_subjects,omitempty"`
	ReplayPolicy       ReplayPolicy      `json:"replay_policy"`
	RateLimit          uint64            `json:"rate_limit_bps,omitempty"`
	SampleFrequency    string            `json:"sample_freq,omitempty"`
	MaxWaiting         int               `json:"max_waiting,omitempty"`
	MaxAckPending      int               `json:"max_ack_pending,omitempty"`
	FlowControl        bool              `json:"flow_control,omitempty"`
	HeadersOnly        bool              `json:"headers_only,omitempty"`
	MaxRequestBatch    int               `json:"max_batch,omitempty"`
	MaxRequestExpires  time.Duration     `json:"max_expires,omitempty"`
	MaxRequestMaxBytes int               `json:"max_bytes,omitempty"`
	DeliverSubject     string            `json:"deliver_subject,omitempty"`
	DeliverGroup       string            `json:"deliver_group,omitempty"`
	IdleHeartbeat      time.Duration     `json:"idle_heartbeat,omitempty"`
	InactiveThreshold  time.Duration     `json:"inactive_threshold,omitempty"`
	Replicas           int               `json:"num_replicas"`
	MemoryStorage      bool              `json:"mem_storage,omitempty"`
	Direct             bool              `json:"direct,omitempty"`
	Sourcing           bool              `json:"sourcing,omitempty"`
	Metadata           map[string]string `json:"metadata,omitempty"`
	PauseUntil         *time.Time        `json:"pause_until,omitempty"`
	PriorityGroups     []string          `json:"priority_groups,omitempty"`
	PriorityPolicy     PriorityPolicy    `json:"priority_policy,omitempty"`
	PriorityTimeout    time.Duration     `json:"priority_timeout,omitempty"`

	// Readable, if not nil, replaces the filters with the part of them that the consumer's owner may read; see
	// subject.Selection.Filters. Only unreplicated consumers have it. It is not encoded, so clients neither see nor set
	// it.
	Readable []string `json:"-"`
}

// DeliverAddress is where the consumer delivers to, with who may get it, as the broker understands it.
func (c *ConsumerConfig) DeliverAddress() string {
	if reach := c.Metadata[MetadataReach]; reach != "" {
		if c.Durable != "" && strings.HasPrefix(reach, "user:") {
			reach = "shared:" + reach // The user's successor can bind to the consumer without updating it.
		}
		return c.DeliverSubject + " " + reach
	}
	return c.DeliverSubject
}

// ConsumerInfo describes a consumer in replies.
type ConsumerInfo struct {
	Stream         string               `json:"stream_name"`
	Name           string               `json:"name"`
	Created        time.Time            `json:"created"`
	Config         ConsumerConfig       `json:"config"`
	Delivered      SequenceInfo         `json:"delivered"`
	AckFloor       SequenceInfo         `json:"ack_floor"`
	NumAckPending  int                  `json:"num_ack_pending"`
	NumRedelivered int                  `json:"num_redelivered"`
	NumWaiting     int                  `json:"num_waiting"`
	NumPending     uint64               `json:"num_pending"`
	NumSkips       uint64               `json:"num_skips,omitempty"` // times that a watcher may have missed changes
	Cluster        *ClusterInfo         `json:"cluster,omitempty"`
	PushBound      bool                 `json:"push_bound,omitempty"`
	Paused         bool                 `json:"paused,omitempty"`
	PauseRemaining time.Duration        `json:"pause_remaining,omitempty"`
	TimeStamp      time.Time            `json:"ts"`
	PriorityGroups []PriorityGroupState `json:"priority_groups,omitempty"`
}

// SequenceInfo is a position of a consumer: in its own numbering and in the stream's.
type SequenceInfo struct {
	Consumer uint64     `json:"consumer_seq"`
	Stream   uint64     `json:"stream_seq"`
	Last     *time.Time `json:"last_active,omitempty"`
}

// PriorityGroupState is the state of one priority group.
type PriorityGroupState struct {
	Group          string     `json:"group"`
	PinnedClientID string     `json:"pinned_client_id,omitempty"`
	PinnedTime     *time.Time `json:"pinned_ts,omitempty"`
}

// ConsumerAction restricts what a create request may do.
type ConsumerAction string

const (
	ActionCreateOrUpdate ConsumerAction = ""
	ActionCreate         ConsumerAction = "create"
	ActionUpdate         ConsumerAction = "update"
)

// UnmarshalJSON refuses what is none of the three.
func (a *ConsumerAction) UnmarshalJSON(b []byte) error {
	switch string(b) {
	case `"create"`:
		*a = ActionCreate
	case `"update"`:
		*a = ActionUpdate
	case `""`, `null`:
		*a = ActionCreateOrUpdate
	default:
		return &enumError{raw: string(b)}
	}
	return nil
}

// ConsumerCreateRequest is the body of the CONSUMER.CREATE family.
type ConsumerCreateRequest struct {
	Stream   string         `json:"stream_name"`
	Config   ConsumerConfig `json:"config"`
	Action   ConsumerAction `json:"action"`
	Pedantic bool           `json:"pedantic,omitempty"`
}

// ConsumerInfoResponse answers CONSUMER.CREATE and CONSUMER.INFO.
type ConsumerInfoResponse struct {
	Header
	*ConsumerInfo
	Origin *OriginState `json:"cleat_origin,omitempty"` // if a mirror or source has created the consumer
}

// ConsumerNamesResponse answers CONSUMER.NAMES.
type ConsumerNamesResponse struct {
	Header
	Page
	Consumers []string `json:"consumers"`
}

// ListReplicated is a body of CONSUMER.LIST that asks for the first page of the replicated consumers, which leaves out the
// watchers. It is no JSON object, so nats-server and older versions ignore it instead of refusing it.
const ListReplicated = `"replicated"`

// ConsumerListResponse answers CONSUMER.LIST.
type ConsumerListResponse struct {
	Header
	Page
	Consumers []*ConsumerInfo `json:"consumers"`
	Missing   []string        `json:"missing,omitempty"`
}

// ConsumerPauseRequest is the body of CONSUMER.PAUSE.
type ConsumerPauseRequest struct {
	PauseUntil time.Time `json:"pause_until"`
}

// ConsumerPauseResponse answers it.
type ConsumerPauseResponse struct {
	Header
	Paused         bool          `json:"paused"`
	PauseUntil     time.Time     `json:"pause_until"`
	PauseRemaining time.Duration `json:"pause_remaining,omitempty"`
}

// ConsumerResetRequest is the body of CONSUMER.RESET.
type ConsumerResetRequest struct {
	Seq uint64 `json:"seq,omitempty"`
}

// ConsumerResetResponse answers it.
type ConsumerResetResponse struct {
	Header
	*ConsumerInfo
	ResetSeq uint64       `json:"reset_seq"`
	Origin   *OriginState `json:"cleat_origin,omitempty"` // if it is the consumer of a mirror or source
}

// ConsumerUnpinRequest is the body of CONSUMER.UNPIN.
type ConsumerUnpinRequest struct {
	Group string `json:"group"`
}

// NextRequest is the body of CONSUMER.MSG.NEXT in its JSON form.
type NextRequest struct {
	Batch         int           `json:"batch,omitempty"`
	Expires       time.Duration `json:"expires,omitempty"`
	MaxBytes      int           `json:"max_bytes,omitempty"`
	NoWait        bool          `json:"no_wait,omitempty"`
	IdleHeartbeat time.Duration `json:"idle_heartbeat,omitempty"`
	Group         string        `json:"group,omitempty"`
	MinPending    int64         `json:"min_pending,omitempty"`
	MinAckPending int64         `json:"min_ack_pending,omitempty"`
	ID            string        `json:"id,omitempty"`
	Priority      int           `json:"priority,omitempty"`
}
