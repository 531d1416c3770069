package resolver

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

// Limits of the cache. The lifetimes are short, because a container cannot flush it.
const (
	cacheBytesPerClient = 256 << 10
	entryOverhead       = 200 // bytes besides the key and the response
	positiveLifetimeMax = 5 * time.Minute
	negativeLifetimeMax = 5 * time.Second
	sweepInterval       = time.Minute
)

// cache holds the responses of upstream servers. Each client has its own part, so it can neither evict nor observe the
// entries of another. The zero value is ready to use.
type cache struct {
	mutex   sync.Mutex
	clients map[netip.Addr]*clientCache
	swept   time.Time
}

type clientCache struct {
	entries map[string]entry
	bytes   int
}

type entry struct {
	response   []byte
	ttlOffsets []int
	stored     time.Time
	lifetime   time.Duration
}

func (e entry) isExpired() bool { return time.Since(e.stored) >= e.lifetime }

// key identifies a query apart from its ID and the case of its name.
func (r request) key() string {
	key := bytes.Clone(r.query)
	for i := range key[:skipName(key, headerSize)] {
		if i >= headerSize && key[i] >= 'A' && key[i] <= 'Z' {
			key[i] += 'a' - 'A'
		}
	}

	for _, upstream := range r.upstreams {
		key = append(upstream.AppendTo(key), ' ')
	}

	return string(key[2:])
}

// get returns a cached response with its TTLs reduced by its age, or nil.
func (c *cache) get(r request) []byte {
	key := r.key()
	c.mutex.Lock()
	defer c.mutex.Unlock()

	client := c.clients[r.client]
	if client == nil {
		return nil
	}

	e, found := client.entries[key]
	if !found || e.isExpired() {
		return nil
	}

	response, age := bytes.Clone(e.response), uint32(time.Since(e.stored)/time.Second)
	for _, offset := range e.ttlOffsets {
		ttl := binary.BigEndian.Uint32(response[offset:])
		binary.BigEndian.PutUint32(response[offset:], ttl-min(age, ttl))
	}

	return response
}

// put stores a response if it may be cached.
func (c *cache) put(r request, response []byte) {
	e := newEntry(response)
	if e.lifetime == 0 {
		return
	}

	key := r.key()
	c.mutex.Lock()
	defer c.mutex.Unlock()

	c.sweep()
	client := c.clients[r.client]
	if client == nil {
		client = &clientCache{entries: map[string]entry{}}
		c.clients[r.client] = client
	}

	client.remove(key)
	client.bytes += sizeOf(key, e)
	for other := range client.entries { // in random order
		if client.bytes <= cacheBytesPerClient {
			break
		}
		client.remove(other)
	}

	client.entries[key] = e
}

// sweep frees expired entries, including those of containers that have exited.
func (c *cache) sweep() {
	if c.clients == nil {
		c.clients = map[netip.Addr]*clientCache{}
	}
	if time.Since(c.swept) < sweepInterval {
		return
	}

	c.swept = time.Now()
	for address, client := range c.clients {
		for key, e := range client.entries {
			if e.isExpired() {
				client.remove(key)
			}
		}
		if len(client.entries) == 0 {
			delete(c.clients, address)
		}
	}
}

func sizeOf(key string, e entry) int {
	return entryOverhead + len(key) + len(e.response) + 8*len(e.ttlOffsets)
}

func (c *clientCache) remove(key string) {
	if e, found := c.entries[key]; found {
		c.bytes -= sizeOf(key, e)
		delete(c.entries, key)
	}
}

// The layout of a message (RFC 1035, section 4.1). Responses are edited in place, because decoding and encoding would
// break the compressed names in records of unknown types.
const (
	headerSize       = 12
	questionTailSize = 4  // type and class
	recordHeaderSize = 10 // type, class, TTL and data length
	truncatedBit     = 0x02
)

func rcodeOf(response []byte) dnsmessage.RCode { return dnsmessage.RCode(response[3] & 0x0f) }

// skipName returns the offset after the name at offset. It is beyond the message if the name is cut off.
func skipName(message []byte, offset int) int {
	const pointer = 0xc0
	for offset < len(message) {
		switch length := int(message[offset]); {
		case length == 0:
			return offset + 1
		case length >= pointer:
			return offset + 2
		default:
			offset += 1 + length
		}
	}

	return len(message) + 1
}

// newEntry returns an entry whose lifetime is 0 if the response must not be cached. A negative response needs an SOA
// record, whose last field bounds its lifetime (RFC 2308).
func newEntry(response []byte) entry {
	if len(response) < headerSize || response[2]&truncatedBit != 0 {
		return entry{}
	}

	code := rcodeOf(response)
	if code != dnsmessage.RCodeSuccess && code != dnsmessage.RCodeNameError {
		return entry{}
	}

	number := func(offset int) int { return int(binary.BigEndian.Uint16(response[offset:])) }
	seconds := func(offset int) time.Duration {
		return time.Duration(max(int32(binary.BigEndian.Uint32(response[offset:])), 0)) * time.Second
	}
	answers, authorities, additionals := number(6), number(8), number(10)
	e := entry{response: slices.Clone(response), stored: time.Now(), lifetime: positiveLifetimeMax}
	hasSOA := false

	offset := skipName(response, headerSize) + questionTailSize
	for i := range answers + authorities + additionals {
		start := skipName(response, offset)
		if start+recordHeaderSize > len(response) {
			return entry{}
		}
		offset = start + recordHeaderSize + number(start+8)
		if offset > len(response) {
			return entry{}
		}

		kind := dnsmessage.Type(number(start))
		if kind == dnsmessage.TypeOPT {
			continue // its TTL field holds flags
		}

		e.ttlOffsets = append(e.ttlOffsets, start+4)
		e.lifetime = min(e.lifetime, seconds(start+4))
		if kind == dnsmessage.TypeSOA && i >= answers {
			hasSOA = true
			e.lifetime = min(e.lifetime, seconds(offset-4), negativeLifetimeMax)
		}
	}

	if isNegative := answers == 0 || code == dnsmessage.RCodeNameError; isNegative && !hasSOA {
		return entry{}
	}

	return e
}
