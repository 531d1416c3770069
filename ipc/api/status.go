package api

import (
	"errors"
	"slices"
	"strings"
)

// statusPagesMax limits the pages of one status. A full store needs fewer.
const statusPagesMax = 1000

// ReadStatus requests all pages of the status through call, which is usually [Client.DoJSON], and joins them. The
// daemon does other work between pages, so the workloads of a large cluster are not described at one instant.
func ReadStatus(call func(code Code, payload []byte, document any) error, flags byte) (*Status, error) {
	status := new(Status)
	if err := call(CodeStatus, []byte{flags}, status); err != nil {
		return status, err
	}

	for pages := 1; status.Next != ""; pages++ {
		if pages == statusPagesMax {
			return status, errors.New("the daemon's status does not end")
		}

		var page Status
		if err := call(CodeStatus, append([]byte{flags}, status.Next...), &page); err != nil {
			return status, err
		}

		status.Next = page.Next
		status.Workloads = append(status.Workloads, page.Workloads...)
		status.Alarms = append(status.Alarms, page.Alarms...)
		status.NeedsHuman = status.NeedsHuman || page.NeedsHuman
		if status.ClusterNetwork != nil && page.ClusterNetwork != nil {
			status.ClusterNetwork.Services = append(status.ClusterNetwork.Services, page.ClusterNetwork.Services...)
		}
	}

	if status.ClusterNetwork != nil {
		slices.SortStableFunc(status.ClusterNetwork.Services, func(a, b ServiceInfo) int { return strings.Compare(a.Name, b.Name) })
	}

	return status, nil
}
