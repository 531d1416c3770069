package volumes

import (
	"context"
	"encoding/hex"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/cli/client"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// A backup never passes through the CLI. The volume's owner reads it from a backup unit, and goes on if the CLI disconnects. The
// CLI signs that transfer, follows its progress, and asks again if the owner has restarted or changed.

const (
	// resumesMax limits the attempts that the owner has reported as failed, and interruptionsMax those without any result.
	resumesMax       = 3
	interruptionsMax = 100
	resumeDelay      = 2 * time.Second
)

// takesBlocks reports whether a source is a disk image that replaces the target's device. Any other backup arrives as files.
func (t Target) takesBlocks(c *Client, from Source) bool {
	return from.DiskSize != 0 && c.isSynchronous() && t.Project == ""
}

// prepareDisk is like Prepare for a target that takes blocks.
func (c *Client) prepareDisk(request *volumepb.Request, from Source) error {
	reply, err := c.receive(request, from)
	if err == nil && !reply.Found {
		c.app.Talk("the backup of %s has been checked, and will be downloaded again while the workloads are stopped, "+
			"because the host keeps no copy", from.Volume)
	}
	return c.withDamage(request, from, reply, err)
}

func (t Target) diskRequest() *volumepb.Request {
	request := t.request()
	t.completeRestore(request)
	request.IsNew = t.IsNew
	request.Ticket = t.Ticket
	return request
}

// restoreDisk is like Restore for a target that takes blocks.
func (t Target) restoreDisk(c *Client, from Source) error {
	reply, err := c.transfer("restoring "+c.Name, t.diskRequest(), from, t.check)
	if err != nil {
		return c.withDamage(t.request(), from, reply, err)
	}
	return t.conclude(c, from, reply)
}

// prepareBackup is like prepare for a backup that arrives as files.
func (c *Client) prepareBackup(request *volumepb.Request, from Source) (*volumepb.Summary, error) {
	// The hosts may have the same files already.
	request.Content, _ = hex.DecodeString(from.Content) // an invalid one matches nothing
	reply, err := c.call(c.Owner, "preparing "+c.Name, proto.CloneOf(request))
	if err == nil || reply.GetFound() {
		return reply.Result, err
	}

	reply, err = c.receive(request, from)
	if err != nil {
		return nil, c.withDamage(request, from, reply, err)
	}

	reply, err = c.call(c.Owner, "preparing "+c.Name, request)
	return reply.GetResult(), err
}

func receiveRequest(prepare *volumepb.Request) *volumepb.Request {
	request := proto.CloneOf(prepare)
	request.Operation = volumepb.Operation_OPERATION_RECEIVE
	request.SkipChecks = false
	return request
}

// receive has the owner download and verify a backup for a request of OPERATION_PREPARE.
func (c *Client) receive(prepare *volumepb.Request, from Source) (*volumepb.Reply, error) {
	return c.transfer("reading the backup of "+from.Volume, receiveRequest(prepare), from, func() error { return nil })
}

// Queue has the owner of a new volume download a backup after its earlier ones. Restore later waits for the result. Queue reports
// false if the volume has no owner yet.
func (t Target) Queue(ctx context.Context, s *client.Session, status *api.Status, from Source) (isQueued bool, err error) {
	c := clientOf(ctx, s, api.VolumeStreamAll, t.Name, permissionTimeout)
	c.joinsTransfer = true
	exists := c.use(status)
	if !exists || !c.isReady() {
		return false, nil
	}

	request := receiveRequest(t.request())
	if t.takesBlocks(c, from) {
		request = t.diskRequest()
	}

	request.Queue = true
	if err := c.signTransfer(request, from); err != nil {
		return false, err
	}
	if err := t.check(); err != nil {
		return false, err
	}

	_, err = c.call(c.Owner, "", request)
	return err == nil, err
}

// Cancel returns once no backup is on its way to the volume.
func (t Target) Cancel(ctx context.Context, s *client.Session) error {
	status, err := s.Status()
	if err != nil {
		return err
	}

	c := clientOf(ctx, s, api.VolumeStreamAll, t.Name, permissionTimeout)
	defer c.endTransfer()
	exists := c.use(status)
	if !exists || !c.isTransferring() {
		return nil
	}

	if err := c.authorize(c.Owner); err != nil {
		return err
	}
	_, err = c.call(c.Owner, "", &volumepb.Request{Operation: volumepb.Operation_OPERATION_CANCEL})
	return err
}

// isTransferring reports whether the owner answers, and is filling the volume from a backup.
func (c *Client) isTransferring() bool {
	reply, err := c.call(c.Owner, "", &volumepb.Request{Operation: volumepb.Operation_OPERATION_HISTORY})
	return err == nil && reply.Transferring
}

// transfer has the owner execute a request with a backup, through any interruptions. It calls check before each attempt.
func (c *Client) transfer(label string, request *volumepb.Request, from Source, check func() error) (reply *volumepb.Reply, err error) {
	confined := c.stream
	c.stream = api.VolumeStreamAll + c.Name // only an admin reads backups
	defer func() { c.stream = confined }()

	var resumes, interruptions int
	attempt := func() (isOver bool, err error) {
		reply, err = c.tryTransfer(label, request, from, check)
		switch {
		case err == nil || c.ctx.Err() != nil:
			return true, err
		case reply.GetResumable() && resumes < resumesMax:
			resumes++
		case (errors.As(err, new(brokenStream)) || reply.GetTemporary()) && interruptions < interruptionsMax:
			interruptions++
		default:
			return true, err
		}

		if err := c.refresh(); err != nil { // it is this machine's connection that has broken
			return true, err
		}
		c.app.TalkOnce("warning: the download for volume %s was interrupted, and will resume", c.Name)
		return false, nil
	}

	err = c.session.Persist(c.ctx, c.timeout, func() error { return client.Poll(c.ctx, resumeDelay, attempt) })
	if reply != nil {
		c.endTransfer()
	} else if c.ctx.Err() != nil {
		c.app.Talk("the hosts go on downloading the backup of %s", from.Volume)
	}
	return reply, err
}

func (c *Client) tryTransfer(label string, request *volumepb.Request, from Source, check func() error) (*volumepb.Reply, error) {
	release, err := c.borrow()
	if err != nil {
		return nil, err
	}
	defer release()

	if err := c.signTransfer(request, from); err != nil {
		return nil, err
	}
	if err := check(); err != nil {
		return nil, err
	}
	return c.call(c.Owner, label, request)
}

// signTransfer lets the present owner fill the volume from a backup, until endTransfer.
func (c *Client) signTransfer(request *volumepb.Request, from Source) error {
	if isSigned, err := c.declareTransfer(request, from, ""); !isSigned {
		return err
	}
	return c.authorize(c.Owner)
}

// signRead lets the operator's cell read the files of one volume in one backup, until endTransfer. It permits no write.
func (c *Client) signRead(request *volumepb.Request, from Source) error {
	if isSigned, err := c.declareTransfer(request, from, ownCell(c.session, c.status)); !isSigned {
		return err
	}

	c.stream = api.VolumeStreamRead + c.Name
	return c.await("your signature to reach "+client.CellName(c.status, c.Owner), func() (bool, error) {
		reply, err := c.call(c.Owner, "", &volumepb.Request{Operation: volumepb.Operation_OPERATION_HISTORY})
		return reply.GetReadable() == request.Transfer, err
	})
}

// declareTransfer makes a request name a backup, and signs that if the cluster requires it. For reader, see api.Transfer.
func (c *Client) declareTransfer(request *volumepb.Request, from Source, reader string) (isSigned bool, err error) {
	t := api.Transfer{Unit: VolumeCellID(from.Cell), Owner: VolumeCellID(c.Owner), Backup: from.Backup, Source: from.Volume,
		Target: c.Name, Salvage: from.AcceptDamage, Reader: VolumeCellID(reader)}
	request.Transfer = t.String()
	request.Content, _ = hex.DecodeString(from.Content) // an invalid one matches nothing
	request.Size = from.Bytes
	request.DiskSize = from.DiskSize
	request.AcceptDamage = from.AcceptDamage

	err = client.Declare(c.session, trust.PrefixTransfer+c.Name, request.Transfer)
	if errors.Is(err, client.ErrNoTrust) {
		return false, nil
	}
	return err == nil, err
}

func (c *Client) endTransfer() {
	err := client.Declare(c.session, trust.PrefixTransfer+c.Name, "")
	if err != nil && !errors.Is(err, client.ErrNoTrust) {
		c.app.Talk("warning: the owner of volume %s may still read its backup, because the permission cannot be withdrawn: %v", c.Name, err)
	}
}
