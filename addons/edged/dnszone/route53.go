package dnszone

import (
	"context"
	"fmt"
	"slices"

	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials"
	sdk "github.com/aws/aws-sdk-go-v2/service/route53"
	"github.com/aws/aws-sdk-go-v2/service/route53/types"
	"github.com/libdns/libdns"
	"github.com/libdns/route53"
)

// amazon is libdns's provider for Route 53, which on its own would not report alias records, and so overwrite them.
type amazon struct{ *route53.Provider }

// recordsOf reports a name with an alias or a routing policy as a CNAME: none of them can take further addresses.
func (a amazon) recordsOf(ctx context.Context, zone string, _ []string) ([]libdns.Record, error) {
	records, err := a.GetRecords(ctx, zone)
	if err != nil {
		return nil, err
	}

	keys := credentials.NewStaticCredentialsProvider(a.AccessKeyId, a.SecretAccessKey, "")
	settings, err := config.LoadDefaultConfig(ctx, config.WithRegion(a.Region), config.WithCredentialsProvider(keys))
	if err != nil {
		return nil, err
	}

	client := sdk.NewFromConfig(settings)
	zones, err := client.ListHostedZonesByName(ctx, &sdk.ListHostedZonesByNameInput{DNSName: &zone})
	if err != nil {
		return nil, err
	}

	zones.HostedZones = slices.DeleteFunc(zones.HostedZones, func(z types.HostedZone) bool { return z.Name == nil || *z.Name != zone })
	if len(zones.HostedZones) != 1 {
		return nil, fmt.Errorf("the key has access to %d hosted zones of this name, expected one", len(zones.HostedZones))
	}

	pages := sdk.NewListResourceRecordSetsPaginator(client, &sdk.ListResourceRecordSetsInput{HostedZoneId: zones.HostedZones[0].Id})
	for pages.HasMorePages() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return nil, err
		}

		for _, set := range page.ResourceRecordSets {
			isAddress := set.Type == types.RRTypeA || set.Type == types.RRTypeAaaa
			isSpecial := set.AliasTarget != nil || set.SetIdentifier != nil
			if isAddress && isSpecial && set.Name != nil {
				records = append(records, libdns.RR{Name: libdns.RelativeName(*set.Name, zone), Type: "CNAME"})
			}
		}
	}

	return records, nil
}
