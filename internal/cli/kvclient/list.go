package kvclient

import (
	"context"
	"fmt"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
)

// ListStreams returns the streams of the account, decoded as T. It also returns the streams whose state no server could
// report, which nats.go's listing omits.
func ListStreams[T any](ctx context.Context, c Client) (streams []T, unavailable []api.UnavailableStream, err error) {
	for offset := 0; ; {
		var page struct {
			Total       int                     `json:"total"`
			Limit       int                     `json:"limit"`
			Streams     []T                     `json:"streams"`
			Missing     []string                `json:"missing"`
			Unavailable []api.UnavailableStream `json:"unavailable"`
		}
		if err := c.Request(ctx, "STREAM.LIST", fmt.Appendf(nil, `{"offset":%d}`, offset), &page); err != nil {
			return nil, nil, err
		}
		streams, unavailable = append(streams, page.Streams...), append(unavailable, page.Unavailable...)
		for _, name := range page.Missing { // nats-server reports only the names of unavailable streams.
			if !slices.ContainsFunc(page.Unavailable, func(u api.UnavailableStream) bool { return u.Name == name }) {
				unavailable = append(unavailable, api.UnavailableStream{Name: name})
			}
		}
		listed := max(page.Limit, len(page.Streams)+len(page.Missing))
		offset += listed
		if offset >= page.Total || listed == 0 {
			return streams, unavailable, nil
		}
	}
}
