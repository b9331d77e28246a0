package opstats

import "testing"

func BenchmarkDone(b *testing.B) {
	var o Counter
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			o.Done(Begin(Put), OK)
		}
	})
}
