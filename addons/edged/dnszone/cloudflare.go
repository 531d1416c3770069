package dnszone

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/libdns/libdns"
)

const (
	cloudflareURL = "https://api.cloudflare.com/client/v4"
	// cloudflareQuotaExceeded is the API's error code for a zone that has all the records that its plan allows.
	cloudflareQuotaExceeded = 81045
	// automaticTTL is the lifetime that Cloudflare chooses itself. A proxied record can have no other.
	automaticTTL = 1

	cloudflarePageSize    = 500
	cloudflareResponseMax = 8 << 20
)

var errZoneFull = errors.New("the zone is full; delete unused records, or make some host names CNAMEs of another route's host")

// cloudflare is a provider for Cloudflare's API. That of libdns can neither read nor set whether a record is proxied.
type cloudflare struct {
	client  *http.Client
	token   string
	proxied bool
	zoneIDs sync.Map // by name
}

// cloudflareRecord is a record as the API describes it.
type cloudflareRecord struct {
	ID      string `json:"id,omitempty"`
	Name    string `json:"name"` // absolute, without a trailing dot
	Type    string `json:"type"`
	Content string `json:"content"`
	TTL     int    `json:"ttl"` // seconds
	Proxied bool   `json:"proxied"`
}

// RR implements libdns.Record. The name is absolute.
func (r cloudflareRecord) RR() libdns.RR {
	return libdns.RR{Name: r.Name + ".", Type: r.Type, Data: strings.Trim(r.Content, `"`), TTL: time.Duration(r.TTL) * time.Second}
}

// convert returns a record as host policy wants it.
func (c *cloudflare) convert(zone string, record libdns.Record) cloudflareRecord {
	rr := record.RR()
	name := strings.TrimSuffix(libdns.AbsoluteName(rr.Name, zone), ".")
	converted := cloudflareRecord{Name: name, Type: rr.Type, Content: rr.Data, TTL: int(rr.TTL.Seconds())}

	if rr.Type == "TXT" {
		converted.Content = `"` + rr.Data + `"`
	} else if c.proxied {
		converted.Proxied, converted.TTL = true, automaticTTL
	}
	return converted
}

func (c *cloudflare) recordsOf(ctx context.Context, zone string, _ []string) (records []libdns.Record, err error) {
	path, err := c.recordsPath(ctx, zone)
	if err != nil {
		return nil, err
	}

	found, err := c.list(ctx, path, url.Values{})
	for _, record := range found {
		records = append(records, record)
	}
	return records, err
}

func (c *cloudflare) AppendRecords(ctx context.Context, zone string, records []libdns.Record) ([]libdns.Record, error) {
	path, err := c.recordsPath(ctx, zone)
	if err != nil {
		return nil, err
	}

	for _, record := range records {
		if _, err := c.call(ctx, http.MethodPost, path, c.convert(zone, record), nil); err != nil {
			return nil, err
		}
	}
	return records, nil
}

func (c *cloudflare) DeleteRecords(ctx context.Context, zone string, records []libdns.Record) ([]libdns.Record, error) {
	return records, c.eachStored(ctx, zone, records, func(path string, _ cloudflareRecord) error {
		_, err := c.call(ctx, http.MethodDelete, path, nil, nil)
		return err
	})
}

// SetRecords changes the lifetime and the proxy status of existing records. It leaves the other records of their name alone.
func (c *cloudflare) SetRecords(ctx context.Context, zone string, records []libdns.Record) ([]libdns.Record, error) {
	return records, c.eachStored(ctx, zone, records, func(path string, desired cloudflareRecord) error {
		_, err := c.call(ctx, http.MethodPatch, path, desired, nil)
		return err
	})
}

// eachStored calls change with the API's path of each of the records that exists.
func (c *cloudflare) eachStored(ctx context.Context, zone string, records []libdns.Record, change func(string, cloudflareRecord) error) error {
	path, err := c.recordsPath(ctx, zone)
	if err != nil {
		return err
	}

	for _, record := range records {
		desired := c.convert(zone, record)
		found, err := c.list(ctx, path, url.Values{"name": {desired.Name}, "type": {desired.Type}})
		if err != nil {
			return err
		}

		for _, stored := range found {
			if !strings.EqualFold(stored.Name, desired.Name) || stored.RR().Data != desired.RR().Data {
				continue
			}
			if err := change(path+"/"+url.PathEscape(stored.ID), desired); err != nil {
				return err
			}
		}
	}

	return nil
}

// recordsPath returns the API's path for the records of a zone.
func (c *cloudflare) recordsPath(ctx context.Context, zone string) (string, error) {
	id, isKnown := c.zoneIDs.Load(zone)
	if !isKnown {
		var zones []struct{ ID string }
		if _, err := c.call(ctx, http.MethodGet, "/zones?name="+url.QueryEscape(strings.TrimSuffix(zone, ".")), nil, &zones); err != nil {
			return "", err
		}
		if len(zones) != 1 {
			return "", fmt.Errorf("the token has access to %d zones of this name, expected one", len(zones))
		}

		id = url.PathEscape(zones[0].ID)
		c.zoneIDs.Store(zone, id)
	}

	return fmt.Sprintf("/zones/%s/dns_records", id), nil
}

func (c *cloudflare) list(ctx context.Context, path string, query url.Values) (all []cloudflareRecord, err error) {
	query.Set("per_page", strconv.Itoa(cloudflarePageSize))
	for page := 1; ; page++ {
		query.Set("page", strconv.Itoa(page))

		var records []cloudflareRecord
		total, err := c.call(ctx, http.MethodGet, path+"?"+query.Encode(), nil, &records)
		if err != nil {
			return nil, err
		}

		all = append(all, records...)
		if len(records) == 0 || len(all) >= total {
			return all, nil
		}
	}
}

// call makes one request, and returns the length of the whole list if result is a page of one. input and result may be nil.
func (c *cloudflare) call(ctx context.Context, method, path string, input, result any) (total int, err error) {
	var body []byte
	if input != nil {
		body, _ = json.Marshal(input) // it is a cloudflareRecord
	}

	request, err := http.NewRequestWithContext(ctx, method, cloudflareURL+path, bytes.NewReader(body))
	if err != nil {
		return 0, err
	}
	request.Header.Set("Authorization", "Bearer "+c.token)
	request.Header.Set("Content-Type", "application/json")

	response, err := c.client.Do(request)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()

	reply := cloudflareReply{Result: result}
	err = json.NewDecoder(io.LimitReader(response.Body, cloudflareResponseMax)).Decode(&reply)
	switch {
	case len(reply.Errors) > 0 && reply.Errors[0].Code == cloudflareQuotaExceeded:
		return 0, errZoneFull
	case len(reply.Errors) > 0:
		return 0, fmt.Errorf("error %d from Cloudflare: %s", reply.Errors[0].Code, reply.Errors[0].Message)
	case response.StatusCode >= http.StatusMultipleChoices:
		return 0, fmt.Errorf("HTTP status %d from Cloudflare", response.StatusCode)
	}

	return reply.Info.Total, err
}

// cloudflareReply is the envelope of every response.
type cloudflareReply struct {
	Result any
	Errors []struct {
		Code    int
		Message string
	}
	Info struct {
		Total int `json:"total_count"`
	} `json:"result_info"`
}
