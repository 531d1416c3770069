package podnet

import (
	"encoding/binary"
	"net/netip"
	"testing"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// ownTable creates an inet table that no other socket can change. The table disappears when the result is closed.
func (s *stage) ownTable(name string) *netlink.Conn {
	const flagOwner = 2 // NFT_TABLE_F_OWNER
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	s.must(err)
	attributes, err := netlink.MarshalAttributes([]netlink.Attribute{
		{Type: unix.NFTA_TABLE_NAME, Data: []byte(name + "\x00")},
		{Type: unix.NFTA_TABLE_FLAGS, Data: binary.BigEndian.AppendUint32(nil, flagOwner)},
	})

	s.must(err)
	batch := []byte{unix.AF_UNSPEC, unix.NFNETLINK_V0, 0, unix.NFNL_SUBSYS_NFTABLES}
	create := netlink.Header{
		Type: unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_NEWTABLE, Flags: netlink.Request | netlink.Create | netlink.Acknowledge,
	}

	_, err = conn.SendMessages([]netlink.Message{
		{Header: netlink.Header{Type: unix.NFNL_MSG_BATCH_BEGIN, Flags: netlink.Request}, Data: batch},
		{Header: create, Data: append([]byte{unix.NFPROTO_INET, unix.NFNETLINK_V0, 0, 0}, attributes...)},
		{Header: netlink.Header{Type: unix.NFNL_MSG_BATCH_END, Flags: netlink.Request}, Data: batch},
	})

	s.must(err)
	_, err = conn.Receive()
	s.must(err)
	return conn
}

func TestRulesAreRestoredAfterAFailedAttempt(t *testing.T) {
	s := newStage(t)
	l := s.prepare("a")
	s.serve("", "tcp", netip.MustParseAddrPort("0.0.0.0:90"))
	conn, err := nftables.New()
	s.must(err)
	conn.FlushRuleset()
	s.must(conn.Flush())

	obstacle := s.ownTable("colloid")
	if _, err := s.n.Check(); err == nil {
		t.Fatal("the rules were installed although another program owns the table")
	}

	s.must(obstacle.Close())

	_, err = s.n.Check()
	s.must(err)
	s.refused(l.Namespace, "tcp", at(hostOutside4, 90))
}
