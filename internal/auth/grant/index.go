package grant

import (
	"math/bits"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/subject"
)

// Clients choose the bucket names in their requests, so these constants bound an Index.
const (
	indexBucketsMax   = 4096
	indexNameBytesMax = 255
)

// Index caches the keys that a List permits in each bucket. Bucket patterns can match any name, so a bucket is compiled
// when it is first used. An Index is safe for concurrent use.
type Index struct {
	list    List
	actions [len(actionNames)]struct {
		buckets sync.Map // of *Keys, by name
		count   atomic.Int64
	}
}

// Keys is the result of List.Keys, compiled for matching.
type Keys struct {
	subject.Selection
	set subject.Set
}

// Has reports whether a literal subject is permitted, at a cost that does not grow with the number of grants.
func (k *Keys) Has(subj string) bool { return k.set.Match(subj) }

// NewIndex returns an Index of l, which must not change afterwards.
func NewIndex(l List) *Index { return &Index{list: l} }

// Keys returns the subjects of a bucket on which a single action is permitted.
func (x *Index) Keys(action Action, bucket string) *Keys {
	cache := &x.actions[bits.TrailingZeros8(uint8(action))]
	if k, ok := cache.buckets.Load(bucket); ok {
		return k.(*Keys)
	}
	s := x.list.Keys(action, bucket)
	s.Allow, s.Deny = slices.Clip(s.Allow), slices.Clip(s.Deny) // Callers append to them.
	k := &Keys{s, subject.NewSet(s.Filters())}
	if len(bucket) <= indexNameBytesMax {
		if cache.count.Add(1)%indexBucketsMax == 0 {
			cache.buckets.Clear()
		}
		cache.buckets.Store(strings.Clone(bucket), k)
	}
	return k
}
