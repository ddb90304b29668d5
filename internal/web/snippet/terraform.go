package snippet

import (
	"fmt"
	"strconv"
	"strings"
)

// The Terraform snippets look up the zone by name, so they work unedited. Values are written as
// each provider returns them; any other form would show as a permanent diff.

// renderCloudflare returns Terraform for version 5 of the Cloudflare provider, whose values have no
// trailing dot.
func (rd renderer) renderCloudflare(records []record) string {
	zone := resourceName(rd.Domain.Name)
	var b strings.Builder
	b.WriteString(rd.headerComments("#", records))
	fmt.Fprintf(&b, "\ndata \"cloudflare_zone\" %q {\n  filter = {\n    name = %s\n  }\n}\n", zone, quoteHCL(rd.Zone))
	names := resourceNamer{}
	for _, l := range recordsSafeToAdd(records) {
		content := l.Value
		if l.Type == "TXT" {
			content = l.zoneFileValue() // Cloudflare keeps the quotes, and Route 53 adds its own
		}
		attributes := [][2]string{
			{"zone_id", "data.cloudflare_zone." + zone + ".zone_id"},
			{"name", quoteHCL(l.Name)},
			{"type", quoteHCL(l.Type)},
			{"content", quoteHCL(content)},
			{"ttl", strconv.Itoa(int(l.TTL))},
		}
		if l.Type == "CNAME" {
			attributes = append(attributes, [2]string{"proxied", "false"})
		}
		writeResource(&b, "cloudflare_dns_record", names.next(l.Name, l.Type), attributes)
	}
	return b.String()
}

// renderRoute53 returns Terraform for Amazon Route 53, with one resource per RRset.
func (rd renderer) renderRoute53(records []record) string {
	zone := resourceName(rd.Domain.Name)
	var b strings.Builder
	b.WriteString(rd.headerComments("#", records))
	records = recordsSafeToAdd(records)
	fmt.Fprintf(&b, "\ndata \"aws_route53_zone\" %q {\n  name = %s\n}\n", zone, quoteHCL(rd.Zone))
	names := resourceNamer{}
	valuesBySet := map[[2]string][]string{}
	for _, r := range records {
		set := [2]string{r.Name, r.Type}
		valuesBySet[set] = append(valuesBySet[set], quoteHCL(r.Value))
	}
	for _, first := range records {
		set := [2]string{first.Name, first.Type}
		values := valuesBySet[set]
		if values == nil {
			continue // already written
		}
		delete(valuesBySet, set)
		writeResource(&b, "aws_route53_record", names.next(first.Name, first.Type), [][2]string{
			{"zone_id", "data.aws_route53_zone." + zone + ".zone_id"},
			{"name", quoteHCL(first.Name)},
			{"type", quoteHCL(first.Type)},
			{"ttl", strconv.Itoa(int(first.TTL))},
			{"records", "[\n    " + strings.Join(values, ",\n    ") + ",\n  ]"},
		})
	}
	return b.String()
}

// writeResource writes a resource block, formatted as by "terraform fmt".
func writeResource(b *strings.Builder, resourceType, name string, attributes [][2]string) {
	width := 0
	for _, a := range attributes {
		width = max(width, len(a[0]))
	}
	fmt.Fprintf(b, "\nresource %q %q {\n", resourceType, name)
	for _, a := range attributes {
		fmt.Fprintf(b, "  %-*s = %s\n", width, a[0], a[1])
	}
	b.WriteString("}\n")
}

// quoteHCL returns text as an HCL string literal. It escapes "${" and "%{", which would start a
// template expression.
func quoteHCL(text string) string {
	return strings.NewReplacer("${", "$${", "%{", "%%{").Replace(strconv.Quote(text))
}

// A resourceNamer generates unique Terraform resource names. They depend only on the records,
// because renaming a resource destroys and recreates it.
type resourceNamer map[string]int

func (n resourceNamer) next(name, rrType string) string {
	s := resourceName(name) + "_" + strings.ToLower(rrType)
	n[s]++
	if n[s] > 1 {
		s += "_" + strconv.Itoa(n[s])
	}
	return s
}

// resourceName converts a domain name to a Terraform identifier, which must begin with a letter.
func resourceName(name string) string {
	return "mail_" + strings.ReplaceAll(name, ".", "_")
}
