package dnszone

import (
	"context"

	"github.com/libdns/cloudflare"
	"github.com/libdns/libdns"
)

// listing is libdns's provider for Cloudflare, which lists a whole zone.
type listing struct{ *cloudflare.Provider }

func (l listing) recordsOf(ctx context.Context, zone string, _ []string) ([]libdns.Record, error) {
	return l.GetRecords(ctx, zone)
}

// SetRecords replaces several records one at a time, because the library can update only a name's single record. The
// name keeps its other records meanwhile.
func (l listing) SetRecords(ctx context.Context, zone string, records []libdns.Record) ([]libdns.Record, error) {
	if len(records) == 1 {
		return l.Provider.SetRecords(ctx, zone, records)
	}

	for i := range records {
		if _, err := l.DeleteRecords(ctx, zone, records[i:i+1]); err != nil {
			return nil, err
		}
		if _, err := l.AppendRecords(ctx, zone, records[i:i+1]); err != nil {
			return nil, err
		}
	}

	return records, nil
}
