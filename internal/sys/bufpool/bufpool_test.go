package bufpool

import "testing"

// A recycled buffer is large enough for every size of its class, and wastes little.
func TestClasses(t *testing.T) {
	capacities := make(map[int]int)
	for base := MinBytes; base <= 1<<maxShift; base += 1 << 10 {
		for n := max(base-1, MinBytes); n <= min(base+1, 1<<maxShift); n++ {
			index, capacity, ok := class(n)
			if !ok || capacity < n || capacity > n+n/4 || index >= len(pools) {
				t.Fatalf("%d bytes: class %d of capacity %d, ok %t", n, index, capacity, ok)
			}
			if other, seen := capacities[index]; seen && other != capacity {
				t.Fatalf("class %d has capacities %d and %d", index, other, capacity)
			}
			capacities[index] = capacity
		}
	}
}

func TestGetAfterPutOfOtherSizes(t *testing.T) {
	for _, n := range []int{0, 100, MinBytes, MinBytes + 1, 65 << 10, 1<<maxShift + 1} {
		Put(make([]byte, max(n-1, 0)))
		Put(Get(n))
		if b := Get(n); len(b) != n {
			t.Errorf("Get(%d) has length %d", n, len(b))
		}
	}
}
