package kvclient

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// listedStream is an item of STREAM.LIST: a stream's info, or what is known about a stream whose state is unavailable.
type listedStream[T any] struct {
	name        string
	info        T
	unavailable *api.UnavailableStream
}

func (s *listedStream[T]) UnmarshalJSON(b []byte) error {
	var named struct{ Config struct{ Name string } }
	if err := json.Unmarshal(b, &named); err != nil {
		return err
	}
	s.name = named.Config.Name
	return json.Unmarshal(b, &s.info)
}

// ListStreams returns the streams of the account, decoded as T. It also returns the streams whose state no server could
// report, which nats.go's listing omits.
func ListStreams[T any](ctx context.Context, c Client) (streams []T, unavailable []api.UnavailableStream, err error) {
	all, err := natskv.ListAll(func(s listedStream[T]) string { return s.name }, func(offset int) ([]listedStream[T], int, error) {
		var page struct {
			Total       int                     `json:"total"`
			Streams     []listedStream[T]       `json:"streams"`
			Missing     []string                `json:"missing"`
			Unavailable []api.UnavailableStream `json:"unavailable"`
		}
		err := c.Request(ctx, "STREAM.LIST", fmt.Appendf(nil, `{"offset":%d}`, offset), &page)
		for _, name := range page.Missing { // nats-server reports only the names of unavailable streams.
			if !slices.ContainsFunc(page.Unavailable, func(u api.UnavailableStream) bool { return u.Name == name }) {
				page.Unavailable = append(page.Unavailable, api.UnavailableStream{Name: name})
			}
		}
		for _, u := range page.Unavailable {
			page.Streams = append(page.Streams, listedStream[T]{name: u.Name, unavailable: &u})
		}
		return page.Streams, page.Total, err
	})
	for _, s := range all {
		if s.unavailable != nil {
			unavailable = append(unavailable, *s.unavailable)
		} else {
			streams = append(streams, s.info)
		}
	}
	return streams, unavailable, err
}
