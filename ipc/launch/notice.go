package launch

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// Notice reports a child's unexpected exits to meshd. The launcher sends it as a JSON datagram without a descriptor,
// and repeats it when meshd restarts.
type Notice struct {
	Program string `json:"program"` // the child's name
	Exits   int    `json:"ends"`    // number of exits in the last WindowSeconds
	// WindowSeconds is also how long the notice is shown after the last exit.
	WindowSeconds int `json:"window_seconds"`
	AgoSeconds    int `json:"ago_seconds"` // time since the last exit
	// Reason is the last exit status and the first line of crash output, in at most ReasonMax bytes.
	Reason string `json:"reason"`
	Down   bool   `json:"down,omitempty"` // will not be restarted
}

// Size limits of a notice's reason and of its datagram, which allows for JSON escaping.
const (
	ReasonMax = 300
	noticeMax = 8 * ReasonMax
)

// SendNotice passes a notice. Like Send, it never blocks.
func SendNotice(ours *os.File, n Notice) error {
	n.Reason = Printable(n.Reason)
	text, err := json.Marshal(n)
	if err != nil || !validName([]byte(n.Program)) || len(text) > noticeMax {
		return fmt.Errorf("launch: invalid notice about %q of %d bytes: %w", n.Program, len(text), err)
	}

	err = unix.Sendmsg(int(ours.Fd()), text, nil, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
	if errors.Is(err, unix.EAGAIN) {
		return ErrFull
	}
	if err != nil {
		return fmt.Errorf("launch: send a notice about %s: %w", n.Program, err)
	}

	return nil
}

func parseNotice(text []byte) (n Notice, ok bool) {
	if len(text) == 0 || text[0] != '{' || json.Unmarshal(text, &n) != nil {
		return Notice{}, false
	}
	n.Reason = Printable(n.Reason)
	validNumbers := n.Exits >= 0 && n.WindowSeconds >= 0 && n.AgoSeconds >= 0
	return n, validName([]byte(n.Program)) && validNumbers
}

// Printable converts its argument to one line of printable ASCII, at most ReasonMax bytes long.
func Printable(text string) string {
	text = strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return '?'
		}
		return r
	}, text[:min(len(text), ReasonMax)])
	return text
}
