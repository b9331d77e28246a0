package jetstream

import "sync"

// sharedPool divides a server-wide resource between accounts (ADR 29). The pool's capacity is 2*limit. A request is
// granted if it leaves at least as much free as the account then holds. So the first account can use up to limit, the
// second up to half of limit, and so on. Usage up to minimum is always granted.
type sharedPool struct {
	limit, minimum int64

	mu    sync.Mutex
	total int64
	held  map[string]int64 // by account
}

// take reserves n units of the pool for an account, and reports whether they were within the account's share.
func (p *sharedPool) take(account string, n int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.fitsLocked(account, n) {
		return false
	}
	p.addLocked(account, n)
	return true
}

// fits reports whether take would succeed.
func (p *sharedPool) fits(account string, n int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.fitsLocked(account, n)
}

// add increases an account's usage by n without checking the limit. A negative n decreases it.
func (p *sharedPool) add(account string, n int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.addLocked(account, n)
}

func (p *sharedPool) fitsLocked(account string, n int64) bool {
	want := p.held[account] + n
	return want <= p.minimum || want <= 2*p.limit-(p.total+n)
}

func (p *sharedPool) addLocked(account string, n int64) {
	if p.held == nil {
		p.held = make(map[string]int64)
	}
	p.total += n
	if p.held[account] += n; p.held[account] == 0 {
		delete(p.held, account)
	}
}

// deliveryPool is a sharedPool as a delivery.Pool.
type deliveryPool struct{ pool *sharedPool }

func (p deliveryPool) Fits(account string, n int64) bool { return p.pool.fits(account, n) }
func (p deliveryPool) Add(account string, n int64)       { p.pool.add(account, n) }

// pullBytesMax bounds the memory of an account's waiting pull requests, whatever max_waiting its consumers have.
const pullBytesMax = 64 << 20

// shares are the server-wide pools of batches and pull requests.
type shares struct {
	transactions sharedPool // atomic batches that are not committed yet
	fastBatches  sharedPool
	batchBytes   sharedPool // of the messages of both
	pullBytes    sharedPool
}

func newShares() *shares {
	return &shares{
		transactions: sharedPool{limit: batchesServerMax, minimum: 10},
		fastBatches:  sharedPool{limit: fastServerMax, minimum: 10},
		batchBytes:   sharedPool{limit: batchesBytesMax, minimum: 4 << 20},
		pullBytes:    sharedPool{limit: pullBytesMax, minimum: 4 << 20},
	}
}
