package server

import (
	"bytes"
	"errors"
	"net"
	"strconv"
)

var errAmbiguous = errors.New("ambiguous request framing")

// framedConn fails the HTTP/1 requests that a proxy in front of this one might delimit differently (RFC 9112 sections
// 5.2 and 6.1): those with folded lines, and with Transfer-Encoding next to Content-Length or in HTTP/1.0. net/http
// would repair them before a handler could tell. It answers the failed read with status 400.
type framedConn struct {
	net.Conn
	socket net.Conn // the TCP connection below it
	line   []byte   // the start of the current line
	head   head
	body   uint64 // bytes until the next request
	opaque bool   // no further HTTP/1 request follows; responseGuard ensures that after a chunked body
	err    error
}

type head struct {
	started, http11, sized, chunked bool
	length                          uint64
}

func (c *framedConn) CloseWrite() error { return closeWrite(c.Conn) }

func (c *framedConn) Read(p []byte) (int, error) {
	if c.err != nil {
		return 0, c.err
	}

	n, err := c.Conn.Read(p)
	for rest := p[:n]; len(rest) > 0 && !c.opaque; {
		skipped := min(c.body, uint64(len(rest)))
		c.body -= skipped
		part, after, complete := bytes.Cut(rest[skipped:], []byte("\n"))
		c.line, rest = append(c.line, part...), after // bounded, because net/http stops reading an oversized header
		if complete {
			if !c.endLine(bytes.TrimSuffix(c.line, []byte("\r"))) {
				c.err = errAmbiguous
				return n - len(rest), nil // withholds the end of the header
			}
			c.line = c.line[:0]
		}
	}

	return n, err
}

// endLine reports whether the request is still unambiguous.
func (c *framedConn) endLine(line []byte) bool {
	h := &c.head
	switch name, value, _ := bytes.Cut(line, []byte(":")); {
	case len(line) == 0:
		c.body, c.opaque, c.head = h.length, h.chunked, head{}
	case !h.started:
		h.started, h.http11 = true, bytes.HasSuffix(line, []byte(" HTTP/1.1"))
		c.opaque = string(line) == "PRI * HTTP/2.0"
	case line[0] == ' ' || line[0] == '\t':
		return false
	case bytes.EqualFold(name, []byte("Content-Length")):
		h.sized = true
		h.length, _ = strconv.ParseUint(string(bytes.TrimSpace(value)), 10, 63) // net/http rejects invalid ones
	case bytes.EqualFold(name, []byte("Transfer-Encoding")):
		h.chunked = true
	}

	if h.chunked {
		// HTTP/1.0 has no chunks, and Content-Length would give the body a second length (RFC 9112 section 6.1).
		return h.http11 && !h.sized
	}

	return true
}
