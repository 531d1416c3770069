package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
)

// PowerOff kills the cell and cuts its link, because its network namespace would otherwise keep forwarding packets.
func (c *Cell) PowerOff() error {
	return errors.Join(optionalLink(c.Cut()), c.Kill(), c.cluster.redirectConsole())
}

// PowerOn undoes PowerOff. It does not wait for the cell to be ready.
func (c *Cell) PowerOn(ctx context.Context) error {
	if err := optionalLink(c.Heal()); err != nil {
		return err
	}
	return errors.Join(c.Start(ctx), c.cluster.redirectConsole())
}

func optionalLink(err error) error {
	if errors.Is(err, ErrNoLink) {
		return nil
	}
	return err
}

// Except returns the running cells other than the given ones.
func (c *Cluster) Except(cells ...*Cell) []*Cell {
	return slices.DeleteFunc(c.Running(), func(cell *Cell) bool { return slices.Contains(cells, cell) })
}

// Partition drops all packets between the given cells and the others, replacing any earlier partition. Clients still
// reach both sides.
func (c *Cluster) Partition(side ...*Cell) (err error) {
	others := slices.DeleteFunc(slices.Clone(c.Cells), func(cell *Cell) bool { return slices.Contains(side, cell) })
	if len(side) == 0 || len(others) == 0 {
		return errors.New("a partition needs at least one cell on each side")
	}
	if !c.Namespaced() {
		return ErrNoLink
	}

	for _, cell := range side {
		cell.isolated, err = true, errors.Join(err, cell.Deafen(others...))
	}

	for _, cell := range others {
		cell.isolated, err = false, errors.Join(err, cell.Deafen(side...))
	}

	return errors.Join(err, c.describe())
}

// Heal removes the partition and resumes paused cells.
func (c *Cluster) Heal() (err error) {
	for _, cell := range c.Cells {
		cell.Resume()
		cell.isolated, err = false, errors.Join(err, optionalLink(cell.Hear()))
	}
	return errors.Join(err, c.describe())
}

// State returns "running", "paused" or "killed", followed by ", partitioned" for a cell that was passed to Partition.
func (c *Cell) State() string {
	state := "running"
	if stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", c.keeper)); !c.running {
		state = "killed"
	} else if strings.Contains(string(stat), ") T ") {
		state = "paused"
	}

	if c.isolated {
		state += ", partitioned"
	}

	return state
}
