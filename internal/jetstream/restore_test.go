package jetstream

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/storage"
)

// archiveOf returns a backup in which each message's sequence is its position in the list. An empty message is a gap.
func archiveOf(t *testing.T, consumers []*backup.Consumer, first uint64, messages ...storage.Message) []byte {
	t.Helper()
	var b bytes.Buffer
	w, err := backup.NewWriter(&b, &api.StreamState{}, 1)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range consumers {
		if err := w.Consumer(c, 1); err != nil {
			t.Fatal(err)
		}
	}
	for i, m := range messages {
		m.Seq = first + uint64(i)
		if m.Subject == "" {
			continue
		}
		if err := w.Message(&m); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// restore begins a restore and sends the archive in two pieces, with a pause between them, and returns the answer.
func (s *server) restore(config, more string, archive []byte, pause time.Duration) (r api.StreamCreateResponse) {
	s.t.Helper()
	var cfg struct{ Name string }
	if err := json.Unmarshal([]byte(config), &cfg); err != nil {
		s.t.Fatal(err)
	}
	var to api.StreamRestoreResponse
	begun := s.request("$JS.API.STREAM.RESTORE."+cfg.Name, "", fmt.Sprintf(`{"config":%s%s}`, config, more))
	if err := json.Unmarshal([]byte(begun.data), &to); err != nil || to.Error != nil {
		s.t.Fatal(begun.data)
	}
	for _, piece := range []string{string(archive[:len(archive)-1]), string(archive[len(archive)-1:]), ""} {
		m := s.request(to.DeliverSubject, "", piece)
		if m.data == "" && piece != "" {
			time.Sleep(pause)
			continue
		}
		if err := json.Unmarshal([]byte(m.data), &r); err != nil {
			s.t.Fatalf("%v in %+v", err, m)
		}
		break
	}
	return r
}

// next asks a consumer for a message and returns the subject for its acknowledgement.
func (s *server) next(stream, consumer string) (ack string) {
	s.t.Helper()
	for s.publish("$JS.API.CONSUMER.MSG.NEXT."+stream+"."+consumer, "", `{"batch":1,"expires":5000000000}`) == 0 {
		time.Sleep(time.Millisecond) // The consumer is new.
	}
	for timeout := time.After(10 * time.Second); ; {
		select {
		case m := <-s.inbox:
			if strings.HasPrefix(m.reply, "$JS.ACK.") {
				return m.reply
			}
		case <-timeout:
			s.t.Fatal("nothing is delivered")
		}
	}
}

// Keys that have expired since the backup get their markers after the restored messages, not between them.
func TestRestoreWhatHasExpired(t *testing.T) {
	s := startServer(t, nil)
	past := time.Now().Add(-time.Minute).UnixNano()
	m := storage.Message{Time: past, Subject: "b.k", Header: []byte("NATS/1.0\r\nNats-TTL: 1s\r\n\r\n"), Data: make([]byte, 1000)}
	var all []storage.Message
	for i := range 3000 { // More than one batch of the restore.
		m.Subject = fmt.Sprint("b.", i)
		all = append(all, m)
	}
	config := `{"name":"B","subjects":["b.>"],"storage":"file","allow_msg_ttl":true,"subject_delete_marker_ttl":3600000000000,"max_msgs_per_subject":1}`
	r := s.restore(config, "", archiveOf(t, nil, 1, all...), 600*time.Millisecond)
	if r.Error != nil || r.StreamInfo.State.LastSeq < 3000 {
		t.Fatalf("%+v", r.Error)
	}
	s.await("B", func(st *api.StreamInfo) bool { return st.State.LastSeq == 6000 && st.State.FirstSeq == 3001 })
}

// A schedule that has become due since the backup publishes after the restored messages, not between them.
func TestRestoreWhatWasScheduled(t *testing.T) {
	s := startServer(t, nil)
	past := time.Now().Add(-time.Minute).UnixNano()
	all := []storage.Message{{Time: past, Subject: "b.s", Header: scheduleHeader("Nats-Schedule: @at 2026-01-01T00:00:00Z|Nats-Schedule-Target: b.t|Nats-Rollup: sub")}}
	for range 3000 { // More than one batch of the restore.
		all = append(all, storage.Message{Time: past, Subject: "b.m", Data: make([]byte, 1000)})
	}
	config := `{"name":"B","subjects":["b.>"],"storage":"file","allow_msg_schedules":true,"allow_rollup_hdrs":true}`
	if r := s.restore(config, "", archiveOf(t, nil, 1, all...), 200*time.Millisecond); r.Error != nil {
		t.Fatalf("%+v", r.Error)
	}
	s.await("B", func(st *api.StreamInfo) bool { return st.State.LastSeq == 3002 && st.State.FirstSeq == 2 })
}

// A restored stream with sources resumes from the position that its messages' headers record.
func TestRestoreWhatCopies(t *testing.T) {
	s := startServer(t, nil)
	s.create(`{"name":"O","subjects":["o"],"storage":"file"}`)
	for _, v := range []string{"1", "2", "3"} {
		s.request("o", "", v)
	}
	copied := storage.Message{Time: 5, Subject: "o", Header: []byte("NATS/1.0\r\nNats-Stream-Source: O 2 > > o\r\n\r\n"), Data: []byte("2")}
	own := storage.Message{Time: 5, Subject: "a", Data: []byte("own")}
	config := `{"name":"A","subjects":["a"],"storage":"file","sources":[{"name":"O"}]}`
	if r := s.restore(config, `,"state":{"last_seq":2,"first_seq":1}`, archiveOf(t, nil, 1, copied, own), 0); r.Error != nil {
		t.Fatal(r.Error)
	}
	s.request("o", "", "4")
	s.await("A", func(st *api.StreamInfo) bool { return st.State.LastSeq >= 4 })
	var got string
	for seq := 1; seq <= 4; seq++ {
		var m api.MsgGetResponse
		if err := json.Unmarshal([]byte(s.request("$JS.API.STREAM.MSG.GET.A", "", fmt.Sprintf(`{"seq":%d}`, seq)).data), &m); err != nil || m.Message == nil {
			t.Fatal(m, err)
		}
		got += string(m.Message.Data) + " "
	}
	if got != "2 own 3 4 " {
		t.Errorf("it has %s", got)
	}
}

// A sealed stream is sealed again once the restore is complete.
func TestRestoreSealed(t *testing.T) {
	s := startServer(t, nil)
	m := storage.Message{Time: 5, Subject: "a", Data: []byte("v")}
	r := s.restore(`{"name":"A","subjects":["a"],"storage":"file","sealed":true}`, `,"state":{"last_seq":2,"first_seq":1}`, archiveOf(t, nil, 1, m, m), 0)
	if r.Error != nil || r.StreamInfo.State.Msgs != 2 || !r.StreamInfo.Config.Sealed {
		t.Fatalf("%+v %+v", r.Error, r.StreamInfo)
	}
	if m := s.request("a", "", "v"); !strings.Contains(m.data, "10109") {
		t.Errorf("it takes messages: %s", m.data)
	}
}

// Acknowledged messages are not redelivered, even if they were acknowledged out of order.
func TestRestoreAcknowledgedOutOfOrder(t *testing.T) {
	synctest.Test(t, testRestoreAcknowledgedOutOfOrder)
}

func testRestoreAcknowledgedOutOfOrder(t *testing.T) {
	s := startServer(t, nil)
	s.create(`{"name":"A","subjects":["a"],"storage":"file"}`)
	s.request("$JS.API.CONSUMER.DURABLE.CREATE.A.c", "", `{"stream_name":"A","config":{"durable_name":"c","ack_policy":"explicit","ack_wait":1000000000}}`)
	for range 6 {
		s.request("a", "", "v")
	}
	var acks []string
	for range 5 {
		acks = append(acks, s.next("A", "c"))
	}
	for _, i := range []int{0, 2, 4} {
		s.request(acks[i], "", "+ACK")
	}
	archive := s.backUp("A")
	s.request("$JS.API.STREAM.DELETE.A", "", "")
	if r := s.restore(`{"name":"A","subjects":["a"],"storage":"file"}`, `,"state":{"last_seq":6,"first_seq":1}`, archive, 0); r.Error != nil {
		t.Fatal(r.Error)
	}
	var got []string
	for range 3 {
		parts := strings.Split(s.next("A", "c"), ".") // $JS.ACK.A.c.deliveries.sequence...
		got = append(got, parts[5]+" for the "+parts[4])
	}
	if want := "6 for the 1, 2 for the 2, 4 for the 2"; strings.Join(got, ", ") != want {
		t.Errorf("delivered %s; want %s", strings.Join(got, ", "), want)
	}
}

// A stream can be restored in parts. Between them it is readable, and survives its client and a server restart.
func TestRestoreParts(t *testing.T) {
	s := startServer(t, nil)
	config := `{"name":"A","subjects":["a"],"storage":"file","max_msgs":3,"discard":"new"}`
	m := storage.Message{Time: 5, Subject: "a", Data: []byte("v")}
	part := func(after int, last bool, messages ...storage.Message) api.StreamCreateResponse {
		return s.restore(config, fmt.Sprintf(`,"state":{"last_seq":%d,"first_seq":3},"cleat_part":{"after":%d,"last":%v}`, after+len(messages), after, last),
			archiveOf(t, nil, uint64(after+1), messages...), 0)
	}
	if r := part(2, false, m, m, storage.Message{}, m, m, storage.Message{}); r.Error == nil {
		t.Fatal("begins behind what is not there")
	}
	if r := part(0, false, storage.Message{}, storage.Message{}, m, m, storage.Message{}, m, m, storage.Message{}); r.Error != nil {
		t.Fatal(r.Error)
	}
	s.restart()
	if m := s.request("$JS.API.STREAM.MSG.GET.A", "", `{"seq":7}`); !strings.Contains(m.data, `"data":"dg=="`) {
		t.Fatal(m.data)
	}
	if m := s.request("a", "", "v"); m.header != "no responders" {
		t.Fatalf("%+v: takes messages before it is whole", m)
	}
	if r := s.restore(config, `,"cleat_part":{"after":8}`, []byte("noise"), 0); r.Error == nil {
		t.Fatal("noise was taken for a backup")
	}
	if r := part(7, false, m); r.Error == nil {
		t.Fatal("a message was taken twice")
	}
	for _, seq := range []int{3, 4} {
		s.request("$JS.API.STREAM.MSG.DELETE.A", "", fmt.Sprintf(`{"seq":%d}`, seq))
	}
	r := part(8, true, m)
	if st := r.StreamInfo; r.Error != nil || st.State.Msgs != 3 || st.State.LastSeq != 9 || st.Config.MaxMsgs != 3 || len(st.Config.Metadata) > 3 {
		t.Fatalf("%+v %+v", r.Error, r.StreamInfo)
	}
	if m := s.request("a", "", "v"); !strings.Contains(m.data, "maximum messages exceeded") {
		t.Error(m.data)
	}
	if m := s.request("$JS.API.STREAM.RESTORE.A", "", `{"config":`+config+`,"cleat_part":{"after":9}}`); !strings.Contains(m.data, "10130") {
		t.Errorf("a whole stream takes a part: %s", m.data)
	}
}

// backUp is the archive of a stream.
func (s *server) backUp(name string) (archive []byte) {
	s.t.Helper()
	s.request("$JS.API.STREAM.SNAPSHOT."+name, "", `{"deliver_subject":"_INBOX.archive"}`)
	for timeout := time.After(10 * time.Second); ; {
		select {
		case m := <-s.inbox:
			switch {
			case m.subject != "_INBOX.archive":
			case m.data == "":
				return archive
			default:
				archive = append(archive, m.data...)
			}
		case <-timeout:
			s.t.Fatal("the backup does not end")
		}
	}
}
