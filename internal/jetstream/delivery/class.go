package delivery

import (
	"bytes"
	"encoding/json"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
	"github.com/cleatkv/cleat/internal/subject"
)

// watcherClass returns the class of the deliveries of a consumer that reads a bucket without acknowledgements.
func watcherClass(cfg *api.ConsumerConfig) broker.Class {
	switch {
	case cfg.Durable != "":
		return broker.ClassDirect
	case isOrdered(cfg):
		return broker.ClassWatch
	}
	return broker.ClassPaced
}

// isOrdered reports whether a consumer is one that its client library replaces after a lost delivery. A program can give its
// own pull consumer the settings of FailsOver, but the libraries also set max_deliver, or number their consumers.
func isOrdered(cfg *api.ConsumerConfig) bool {
	prefix, serial, _ := strings.Cut(cfg.Name, "_")
	_, err := strconv.ParseUint(serial, 10, 64)
	return FailsOver(cfg) && (cfg.MaxDeliver == 1 || err == nil && len(prefix) == nuidLength)
}

// isListing reports whether a consumer's initial values may be a list of keys, or the history of a key.
func isListing(cfg *api.ConsumerConfig) bool {
	filter := cfg.FilterSubject
	if len(cfg.FilterSubjects) == 1 {
		filter = cfg.FilterSubjects[0]
	}
	return cfg.HeadersOnly || cfg.DeliverPolicy == api.DeliverAll && filter != "" && !subject.HasWildcard(filter)
}

// classOf returns the class of the consumer's next message. c.sending is held if that is a delivery.
func (c *Consumer) classOf(o *consumer.Out) broker.Class {
	switch {
	case o.Kind == consumer.OutHeartbeat:
		return broker.ClassHeartbeat
	case o.Kind != consumer.OutDelivery:
		return broker.ClassDirect
	case c.listing == 0:
		return c.class
	}
	c.listing--
	if c.listing == 0 {
		return c.class
	}
	return listingClass(c.class)
}

func listingClass(c broker.Class) broker.Class {
	if c.Resumable() {
		return broker.ClassWatchListing
	}
	return broker.ClassPacedListing
}

// ReplyClass returns the class of a reply of the JetStream API.
func ReplyClass(body []byte) broker.Class {
	if bytes.HasPrefix(body, []byte(`{"type":"io.nats.jetstream.api.v1.consumer_info_response"`)) {
		return broker.ClassInfo
	}
	return broker.ClassDirect
}

// Classifier implements broker.Classifier.
type Classifier struct{}

// Classify recognizes a message by its subjects and headers. They do not show whether a consumer is ordered, so a bucket's
// delivery may be discarded only if its server says so. It gets a lane in any case, even if its class is ClassDirect,
// because that server cannot see the client's backlog.
func (Classifier) Classify(m *broker.Msg) broker.Class {
	switch {
	case m.Class != broker.ClassDirect && m.Class != broker.ClassWatch:
		return m.Class
	case strings.HasPrefix(m.Reply, broker.AckPrefix) && strings.HasPrefix(m.Subject, "$KV."):
		class := max(m.Class, broker.ClassPaced)
		// The reply subject ends with the number of pending messages.
		if len(m.Data) == 0 && !strings.HasSuffix(m.Reply, ".0") && header.Get(m.Header, "Nats-Msg-Size") != nil {
			return listingClass(class)
		}
		return class
	case strings.HasPrefix(m.Reply, "$JS.SNAPSHOT.ACK."):
		return broker.ClassChunk
	case bytes.HasPrefix(m.Header, []byte("NATS/1.0 100 Idle Heartbeat")):
		return broker.ClassHeartbeat
	}
	return ReplyClass(m.Data)
}

// Refusal recognizes the reply to a direct get. The requester's server answers the other reads itself.
func (Classifier) Refusal(m *broker.Msg) []byte {
	stored := header.Has(m.Header, stream.HdrTimeStamp) && header.Has(m.Header, stream.HdrSequence)
	if !stored || m.Reply != "" || !broker.IsInbox(m.Subject) {
		return nil
	}
	return header.Status(api.StatusBusy)
}

// DeliverSubject returns "" for a pull consumer or an error.
func (Classifier) DeliverSubject(info []byte) string {
	var reply struct {
		Config struct {
			DeliverSubject string `json:"deliver_subject"`
		} `json:"config"`
	}
	if json.Unmarshal(info, &reply) != nil {
		return ""
	}
	return reply.Config.DeliverSubject
}
