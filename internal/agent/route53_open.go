package agent

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/route53"
	"github.com/aws/aws-sdk-go-v2/service/route53/types"

	"authd/zone"
	"authd/zone/transfer"
)

// checkZone is check for a copy of a zone.
func (o *output) checkZone() error {
	switch {
	case o.Zone == "":
		return errors.New("zone: missing: want a platform zone, such as p-dns.test")
	case o.HostedZone == "" || !isFileName(o.HostedZone):
		return fmt.Errorf("hosted_zone: %q is not a hosted zone ID: want one such as Z0123456789ABCDEFGHIJ, as Route 53 shows it", o.HostedZone)
	case len(o.Primaries) == 0:
		return errors.New("primaries: missing: want the addresses of the nodes' name servers")
	}
	if _, err := zone.ParseHost(o.Zone); err != nil {
		return fmt.Errorf("zone: %w", err)
	}
	for _, p := range o.Primaries {
		if _, err := primary(p); err != nil {
			return err
		}
	}
	return nil
}

// primary reads the address of a node's name server. Usually its port is 53.
func primary(text string) (netip.AddrPort, error) {
	if a, err := netip.ParseAddr(text); err == nil {
		return netip.AddrPortFrom(a, 53), nil
	}
	server, err := netip.ParseAddrPort(text)
	if err != nil {
		return server, fmt.Errorf("primaries: %q is not an address such as 192.0.2.53", text)
	}
	return server, nil
}

// openZone opens the copy of a zone at Route 53.
func openZone(o *output, logger *slog.Logger) (*hostedZone, error) {
	key, err := transferKey(o.TransferKeyFile)
	if err != nil {
		return nil, fmt.Errorf("transfer_key_file: %w", err)
	}
	account, err := amazonKey(o.AccountKeyFile)
	if err != nil {
		return nil, err
	}
	apex, err := zone.ParseHost(o.Zone)
	if err != nil {
		return nil, fmt.Errorf("zone: %w", err)
	}
	from := &zoneAt{apex: apex, key: key}
	for _, p := range o.Primaries {
		server, err := primary(p)
		if err != nil {
			return nil, err
		}
		from.servers = append(from.servers, server)
	}
	config := route53.Options{Region: "us-east-1", Credentials: account, Retryer: aws.NopRetryer{}}
	if o.Endpoint != "" {
		config.BaseEndpoint = &o.Endpoint
	}
	return &hostedZone{
		name: apex.Host() + ".", id: o.HostedZone, cloud: route53.New(config), newest: from.newest, shares: from.shares,
		disk: ownDisk(o.Dir), logger: logger.With("output", o.Name), refused: map[string]string{},
	}, nil
}

// transferKey reads a file with the name of a TSIG key and its secret in base64.
func transferKey(path string) (k transfer.Key, err error) {
	text, err := readSecret(path)
	if err != nil {
		return k, err
	}
	words := strings.Fields(text)
	if len(words) == 2 {
		k.Name, err = zone.ParseName(words[0])
		if err == nil {
			k.Secret, err = base64.StdEncoding.DecodeString(words[1])
		}
	}
	if err != nil || len(k.Secret) == 0 {
		return k, fmt.Errorf("%s must have the name of the key and its secret, as authd server show NAME --for route53 prints them", path)
	}
	return k, nil
}

// tryZone finds out what is missing for a copy of a zone, and changes nothing.
func (o *output) tryZone(ctx context.Context, to io.Writer) []error {
	z, err := openZone(o, slog.New(slog.DiscardHandler))
	if err != nil {
		return []error{err}
	}
	return z.try(ctx, to, o.Name)
}

func (z *hostedZone) try(ctx context.Context, to io.Writer, name string) (wrong []error) {
	if err := z.load(); err != nil {
		wrong = append(wrong, err)
	}
	if _, _, err := z.newest(ctx); err != nil {
		wrong = append(wrong, err)
	}
	if err := z.compare(ctx); err != nil {
		return append(wrong, err)
	}
	// Nobody has this record, so Amazon refuses to delete it, unless the right to do so is missing.
	ghost, ttl, text := nobodys+"."+z.name, int64(60), `"-"`
	err := z.call(ctx, func(ctx context.Context) error {
		_, err := z.cloud.ChangeResourceRecordSets(ctx, &route53.ChangeResourceRecordSetsInput{HostedZoneId: &z.id, ChangeBatch: &types.ChangeBatch{Changes: []types.Change{
			{Action: types.ChangeActionDelete, ResourceRecordSet: &types.ResourceRecordSet{Name: &ghost, Type: types.RRTypeTxt, TTL: &ttl, ResourceRecords: []types.ResourceRecord{{Value: &text}}}},
		}}})
		return err
	})
	if code, _ := cloudCode(err); err != nil && code != "InvalidChangeBatch" {
		wrong = append(wrong, err)
	}
	err = z.call(ctx, func(ctx context.Context) error {
		_, err := z.cloud.GetChange(ctx, &route53.GetChangeInput{Id: aws.String("C0")})
		return err
	})
	if code, _ := cloudCode(err); err != nil && code != "NoSuchChange" && code != "InvalidInput" {
		wrong = append(wrong, err)
	}
	serial, _ := z.serial()
	if _, err := fmt.Fprintf(to, "%s: Route 53 has %d records, room for %d, and serial %d of %s\n", name, len(z.has), z.most, serial, strings.TrimSuffix(z.name, ".")); err != nil {
		wrong = append(wrong, err)
	}
	for _, t := range z.troubles() {
		wrong = append(wrong, errors.New(t))
	}
	return wrong
}
