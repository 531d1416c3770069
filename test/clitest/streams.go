package clitest

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/control/protocol"
	"colloid.net/ipc/api"
	"colloid.net/ipc/grant"
	"colloid.net/ipc/volumepb"
)

// serveStream answers the first request of a stream.
func (c *Cluster) serveStream(host string, connection net.Conn, payload []byte) {
	open, _ := api.ParseStreamOpen(payload)
	request := new(volumepb.Request)
	for frame := []byte(nil); open.Kind == api.StreamVolume && len(frame) <= 4; {
		var err error
		_, frame, err = api.ReadFrame(connection, api.RequestMax, nil)
		if err != nil {
			return
		}
		_ = volumepb.NewConn(bytes.NewBuffer(frame[4:])).Receive(request)
	}

	drained := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, connection)
		close(drained)
	}()

	c.mutex.Lock()
	data := c.streamReply(host, open, request)
	c.mutex.Unlock()

	end := api.StreamClose{Handle: open.Handle, Flag: api.StreamFin}
	frames := api.AppendStreamData(nil, open.Handle, data)
	_, _ = connection.Write(api.AppendFrame(frames, byte(api.CodeStreamClose), end.Append(nil)))

	// The client may still be writing its request, so only the other direction ends now.
	if socket, isSocket := connection.(*net.UnixConn); isSocket {
		_ = socket.CloseWrite()
		_ = socket.SetReadDeadline(time.Now().Add(time.Second))
		<-drained
		return
	}
	time.Sleep(time.Millisecond)
}

// opensSnapshots reports whether a stream is one of those on which a release snapshots all its volumes at once.
func opensSnapshots(payload []byte) bool {
	open, _ := api.ParseStreamOpen(payload)
	return open.Kind == api.StreamVolume && strings.HasPrefix(open.Name, api.VolumeStreamOwn)
}

// serveVolumeStreams answers the requests of any number of streams to volumed, until the client hangs up.
func (c *Cluster) serveVolumeStreams(host string, connection net.Conn) {
	for {
		code, frame, err := api.ReadFrame(connection, api.RequestMax, nil)
		if err != nil {
			return
		}
		if api.Code(code) != api.CodeStreamData || len(frame) <= 4 {
			continue
		}

		request := new(volumepb.Request)
		_ = volumepb.NewConn(bytes.NewBuffer(frame[4:])).Receive(request)

		c.mutex.Lock()
		data := c.streamReply(host, api.StreamOpen{Kind: api.StreamVolume}, request)
		c.mutex.Unlock()
		_, _ = connection.Write(api.AppendStreamData(nil, binary.BigEndian.Uint32(frame), data))
	}
}

func (c *Cluster) streamReply(host string, open api.StreamOpen, request *volumepb.Request) []byte {
	switch {
	case len(open.Grant) > 0:
		g, _ := grant.Parse(open.Grant)
		c.Acts = append(c.Acts, fmt.Sprintf("grant %s %x", g.Workload, g.Command))

	case open.Kind == api.StreamVolume:
		var data bytes.Buffer
		snapshots := []*volumepb.Summary{{Id: []byte{0xaa}, Used: true}, {Id: []byte{0xbb}, Used: true, Branch: true}}
		if c.Volumed != nil {
			snapshots = c.Volumed(host, request)
		}

		answer := &volumepb.Reply{Done: true, Snapshots: snapshots}
		precedesChange := request.GetReason() == volumepb.ReasonBeforeRelease || request.GetReason() == volumepb.ReasonBeforeRun
		switch {
		case precedesChange && c.FailsSnapshots:
		case (c.Terminal != nil || c.TakesSnapshots) && len(snapshots) > 0:
			answer.Result = snapshots[0]
		case precedesChange:
			answer.Result = &volumepb.Summary{Id: []byte{0xcc}}
		}
		_ = volumepb.NewConn(&data).Send(answer)
		return data.Bytes()

	case open.Kind == api.StreamBackup && open.Name == api.BackupList:
		backup := api.Backup{ID: "b1", Cluster: ClusterID.String(), Time: time.Unix(1e9, 0).UTC(), Projects: c.savedProjects()}
		text, _ := jsonReply(c, host, "backups", []api.Backup{backup})
		return api.AppendReply(nil, text)

	case open.Kind == api.StreamBackup && open.Name == api.BackupDigest:
		definitions, _ := json.Marshal(c.Backup)
		text, _ := jsonReply(c, host, "digest", fmt.Sprintf("%x", sha256.Sum256(definitions)))
		return api.AppendReply(nil, text)

	case open.Kind == api.StreamBackup:
		text, _ := jsonReply(c, host, "definitions", c.Backup)
		return api.AppendReply(nil, text)
	}

	return nil
}

// serveMember answers one request to a member of the control plane. The cell passes it on, and so can change the reply.
func (c *Cluster) serveMember(host string, connection net.Conn) {
	_, _ = connection.Write(api.AppendReply(nil, nil))
	request, err := http.ReadRequest(bufio.NewReader(connection))
	if err != nil {
		return
	}
	body, _ := io.ReadAll(request.Body)

	c.mutex.Lock()
	text, err := c.answerAsMember(host, request.URL.Path, body)
	c.mutex.Unlock()

	status := http.StatusOK
	if err != nil {
		status = http.StatusBadRequest
	}
	fmt.Fprintf(connection, "HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%s", status, len(text), text)
}

func (c *Cluster) answerAsMember(host, path string, body []byte) ([]byte, error) {
	var signed protocol.Signed
	_ = json.Unmarshal(body, &signed)

	switch path {
	case protocol.PathMember:
		return jsonReply(c, host, "member", protocol.MemberStatus{Plane: c.Store.Control().Plane, State: "leader", Index: 5})
	case protocol.PathPrepare, protocol.PathCommit:
		c.Acts = append(c.Acts, path+" "+volatileField.ReplaceAllString(string(signed.Body), ""))
	}
	return jsonReply(c, host, "update", protocol.Update{Index: 5})
}

var volatileField = regexp.MustCompile(`(?i)"(nonce|stamp)":"\w+"`)

// savedProjects returns the projects in the cluster's one backup.
func (c *Cluster) savedProjects() (projects []string) {
	for _, d := range c.Backup {
		if project := DecodeOnce(d.Spec).ProjectName(d.Key); !slices.Contains(projects, project) {
			projects = append(projects, project)
		}
	}
	return projects
}
