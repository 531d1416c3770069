package blockd

import (
	"bytes"
	"testing"

	pb "go.etcd.io/raft/v3/raftpb"

	"colloid.net/volumed/blockd/replica"
)

func TestAnAppendReplacesTheCommitNoticeBeforeIt(t *testing.T) {
	messages := map[rune]*replica.Message{
		'n': {Raft: &pb.Message{Type: pb.MsgApp.Enum()}},
		'e': entryTo(1, 100),
		'h': heartbeatTo(1),
	}

	// A dot sends the queue.
	transmit := func(script string) (sent []byte) {
		var s sender
		for _, step := range script + "." {
			if step == '.' {
				sent = append(sent, s.take()...)
			} else {
				s.enqueue(nil, messages[step])
			}
		}
		return sent
	}

	for script, want := range map[string]string{"ne": "e", "enne": "e.e", "nee": "e.e", "en": "e.n", "nhe": "n.h.e", "n.ee": "n.e.e"} {
		if !bytes.Equal(transmit(script), transmit(want)) {
			t.Errorf("%q is not sent as %q", script, want)
		}
	}
}
