package dnszone

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/policyfile/edge"
)

// exercise adds and removes records one at a time, and checks that their siblings stay.
func exercise(t *testing.T, c *Client) {
	kept := []Record{
		{"*.example.com", "A", "192.0.2.1", false}, {"_colloid.example.com", "TXT", "address=192.0.2.11", false}, {"example.com", "A", "192.0.2.1", false},
	}
	removed := []Record{
		{"*.example.com", "A", "192.0.2.2", false}, {"_colloid.example.com", "TXT", "address=192.0.2.1", false}, {"example.com", "AAAA", "2001:db8::1", false},
	}

	for _, record := range slices.Concat(kept, removed) {
		if err := c.Add(t.Context(), record); err != nil {
			t.Fatal(err)
		}
	}

	c.config.TTL *= 2
	for _, set := range [][]Record{{kept[0], removed[0]}, kept[2:]} {
		if before, _ := c.Get(t.Context(), "example.com", []string{set[0].Name}); len(before) == 0 || !before[0].IsOutdated {
			t.Errorf("the old lifetime of %v is not reported", before)
		}
		if err := c.Update(t.Context(), set); err != nil {
			t.Fatal(err)
		}
	}

	for _, record := range removed {
		if err := c.Remove(t.Context(), record); err != nil {
			t.Fatal(err)
		}
	}

	got, err := c.Get(t.Context(), "example.com", []string{"*.example.com", "_colloid.example.com", "example.com"})
	slices.SortFunc(got, func(a, b Record) int { return strings.Compare(a.Name, b.Name) })
	if err != nil || !slices.Equal(got, kept) {
		t.Errorf("got %v, %v; want %v", got, err, kept)
	}
	if err := c.Add(t.Context(), Record{"notexample.com", "A", "192.0.2.1", false}); err == nil {
		t.Error("a name outside the zones was changed")
	}
}

func configFor(provider string) edge.DNS {
	return edge.DNS{Provider: provider, KeyName: "id", Secret: "secret", Zones: []string{"example.com"}, TTL: time.Minute}
}

type handlerTransport http.HandlerFunc

func (h handlerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	recorder := httptest.NewRecorder()
	h(recorder, r)
	return recorder.Result(), nil
}

// cloudflareStandIn serves a zone with space for six records, in pages of two.
func cloudflareStandIn() handlerTransport {
	type record struct {
		ID      string `json:"id"`
		Name    string `json:"name"`
		Type    string `json:"type"`
		Content string `json:"content"`
		TTL     int    `json:"ttl"`
		Proxied bool   `json:"proxied"`
	}

	var records []record
	created := 0
	return func(w http.ResponseWriter, r *http.Request) {
		var result any
		var total int
		query := r.URL.Query()
		switch {
		case r.Header.Get("Authorization") != "Bearer secret":
			w.WriteHeader(http.StatusForbidden)
		case strings.HasSuffix(r.URL.Path, "/zones"):
			result = []record{{ID: "zone", Name: "example.com"}}
		case r.Method == http.MethodPost && len(records) == 6:
			http.Error(w, `{"result": null, "errors": [{"code": 81045, "message": "Record quota exceeded."}]}`, http.StatusBadRequest)
			return
		case r.Method == http.MethodPost:
			var added record
			_ = json.NewDecoder(r.Body).Decode(&added)
			created++
			added.ID = strconv.Itoa(created)
			if added.Type == "TXT" && added.Proxied {
				w.WriteHeader(http.StatusBadRequest)
			}
			records = append(records, added)
			result = added
		case r.Method == http.MethodPatch:
			i := slices.IndexFunc(records, func(other record) bool { return strings.HasSuffix(r.URL.Path, "/"+other.ID) })
			_ = json.NewDecoder(r.Body).Decode(&records[i])
			result = records[i]
		case r.Method == http.MethodDelete:
			i := slices.IndexFunc(records, func(other record) bool { return strings.HasSuffix(r.URL.Path, "/"+other.ID) })
			result = records[i]
			records = slices.Delete(records, i, i+1)
		default:
			found := slices.DeleteFunc(slices.Clone(records), func(other record) bool {
				differs := func(key, value string) bool {
					return query.Has(key) && strings.TrimSuffix(query.Get(key), ".") != value
				}
				return differs("name", other.Name) || differs("type", other.Type)
			})

			page, _ := strconv.Atoi(query.Get("page"))
			result, total = found[2*(page-1):min(2*page, len(found))], len(found)
		}

		_ = json.NewEncoder(w).Encode(map[string]any{
			"success": true, "result": result, "result_info": map[string]int{"total_count": total},
		})
	}
}

func TestCloudflareStandIn(t *testing.T) {
	exercise(t, New(configFor(edge.ProviderCloudflare), cloudflareStandIn()))
}

func TestCloudflareRecordsFollowTheProxySetting(t *testing.T) {
	ctx, config, api := t.Context(), configFor(edge.ProviderCloudflare), cloudflareStandIn()
	direct := New(config, api)
	config.Proxied = true
	proxied := New(config, api)

	address := Record{Name: "example.com", Type: "A", Data: "192.0.2.1"}
	expect := func(err error, current *Client) {
		t.Helper()
		for _, c := range []*Client{direct, proxied} {
			got, _ := c.Get(ctx, "example.com", []string{address.Name})
			if err != nil || len(got) != 1 || got[0].IsOutdated != (c != current) {
				t.Fatalf("with proxied=%v: got %v, %v", c.config.Proxied, got, err)
			}
		}
	}
	expect(proxied.Add(ctx, address), proxied)
	expect(direct.Update(ctx, []Record{address}), direct)
	expect(proxied.Update(ctx, []Record{address}), proxied)

	var err error
	for i := 0; err == nil; i++ {
		err = proxied.Add(ctx, Record{Name: "example.com", Type: "TXT", Data: strconv.Itoa(i)})
	}
	if !errors.Is(err, errZoneFull) {
		t.Errorf("got %v", err)
	}
}

func FuzzCloudflareResponse(f *testing.F) {
	f.Add(`{"result": [{"id": "1", "name": "example.com", "type": "A", "content": "192.0.2.1"}], "result_info": {"total_count": 1}}`)
	f.Add(`{"result": null, "errors": [{"code": 81045}]}`)
	f.Fuzz(func(t *testing.T, body string) {
		refuse := handlerTransport(func(w http.ResponseWriter, _ *http.Request) { http.Error(w, body, http.StatusForbidden) })
		c := &cloudflare{client: &http.Client{Transport: refuse}}
		if _, err := c.call(t.Context(), http.MethodGet, "/", nil, new([]cloudflareRecord)); err == nil {
			t.Error("a refusal was taken for a success")
		}
	})
}
