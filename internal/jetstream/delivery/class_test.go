package delivery

import (
	"encoding/json"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

func TestOnlyOrderedConsumersMayLoseDeliveries(t *testing.T) {
	for _, c := range []struct {
		cfg  api.ConsumerConfig
		want broker.Class
	}{
		{api.ConsumerConfig{DeliverSubject: "D", MaxDeliver: 1, FlowControl: true, IdleHeartbeat: time.Second}, broker.ClassWatch},
		{api.ConsumerConfig{Name: "AAAAAAAAAAAAAAAAAAAAAA_12", Replicas: 1, MemoryStorage: true}, broker.ClassWatch},
		{api.ConsumerConfig{Name: "reader_1", Replicas: 1, MemoryStorage: true}, broker.ClassPaced},
		{api.ConsumerConfig{DeliverSubject: "D"}, broker.ClassPaced},
		{api.ConsumerConfig{}, broker.ClassPaced},
		{api.ConsumerConfig{Durable: "d"}, broker.ClassDirect},
	} {
		c.cfg.AckPolicy = api.AckNone
		if got := watcherClass(&c.cfg); got != c.want {
			t.Errorf("%+v has class %d, want %d", c.cfg, got, c.want)
		}
	}
}

func TestListingEndsWithTheInitialValues(t *testing.T) {
	const paced, listing = broker.ClassPaced, broker.ClassPacedListing
	for _, c := range []struct {
		cfg  api.ConsumerConfig
		want []broker.Class
	}{
		{api.ConsumerConfig{HeadersOnly: true}, []broker.Class{listing, listing, paced, paced}},
		{api.ConsumerConfig{}, []broker.Class{paced, paced, paced, paced}},
	} {
		synctest.Test(t, func(t *testing.T) {
			g := bucket(t)
			for _, key := range []string{"a", "b", "c"} {
				g.put(key)
			}
			classes := make(chan broker.Class, 8)
			g.account.Subscribe("D.c", "", func(m *broker.Msg) { classes <- m.Class })
			c.cfg.Name, c.cfg.DeliverSubject, c.cfg.AckPolicy = "c", "D.c", api.AckNone
			consumer.Normalize(&c.cfg, &g.config)
			g.set.CreateLocal(g.machine, &api.ConsumerCreateRequest{Config: c.cfg}, 0, func(*api.ConsumerInfo, *api.Error) {})
			synctest.Wait()
			g.put("d")
			if got := []broker.Class{<-classes, <-classes, <-classes, <-classes}; !slices.Equal(got, c.want) {
				t.Errorf("classes %v, want %v", got, c.want)
			}
		})
	}
	history := api.ConsumerConfig{DeliverPolicy: api.DeliverAll, FilterSubject: "$KV.b.k"}
	all := api.ConsumerConfig{DeliverPolicy: api.DeliverAll, FilterSubject: "$KV.b.>"}
	if !isListing(&history) || isListing(&all) {
		t.Error("only the history of one key is a listing")
	}
}

func TestClassify(t *testing.T) {
	info, err := json.Marshal(&api.ConsumerInfoResponse{
		Header:       api.Header{Type: "io.nats.jetstream.api.v1.consumer_info_response"},
		ConsumerInfo: &api.ConsumerInfo{Config: api.ConsumerConfig{DeliverSubject: "a&é"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	if to := (Classifier{}).DeliverSubject(info); to != "a&é" {
		t.Errorf("the deliver subject is %q", to)
	}
	const key, more, last = "$KV.b.k", "$JS.ACK.KV_b.c.1.1.1.1.10", "$JS.ACK.KV_b.c.1.1.1.1.0"
	size := []byte("NATS/1.0\r\nNats-Msg-Size: 1\r\n\r\n")
	for _, c := range []struct {
		m    broker.Msg
		want broker.Class
	}{
		{broker.Msg{Subject: key, Reply: more}, broker.ClassPaced},
		{broker.Msg{Subject: key, Reply: more, Class: broker.ClassWatch}, broker.ClassWatch},
		{broker.Msg{Subject: key, Reply: more, Header: size}, broker.ClassPacedListing},
		{broker.Msg{Subject: key, Reply: more, Header: size, Class: broker.ClassWatch}, broker.ClassWatchListing},
		{broker.Msg{Subject: key, Reply: last, Header: size}, broker.ClassPaced},
		{broker.Msg{Subject: key, Reply: more, Class: broker.ClassWatchListing}, broker.ClassWatchListing},
		{broker.Msg{Subject: "orders", Reply: more}, broker.ClassDirect},
		{broker.Msg{Subject: key, Reply: "_INBOX.x"}, broker.ClassDirect},
		{broker.Msg{Reply: "$JS.SNAPSHOT.ACK.KV_b.x.1.1"}, broker.ClassChunk},
		{broker.Msg{Header: []byte("NATS/1.0 100 Idle Heartbeat\r\n\r\n"), Class: broker.ClassWatch}, broker.ClassHeartbeat},
		{broker.Msg{Header: []byte("NATS/1.0 100 FlowControl Request\r\n\r\n"), Class: broker.ClassWatch}, broker.ClassDirect},
		{broker.Msg{Data: info}, broker.ClassInfo},
	} {
		if got := (Classifier{}).Classify(&c.m); got != c.want {
			t.Errorf("%+v has class %d, want %d", c.m, got, c.want)
		}
	}
}
