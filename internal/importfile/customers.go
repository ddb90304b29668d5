package importfile

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"authd/zone"
)

// Customer is a line of a list that says only which names the customer's DNS may have.
type Customer struct {
	Line      int
	Tenant    string // may be empty
	Domain    zone.Name
	Selectors []string // the one that signs is first
}

// maxSelectors is how many the import takes for one algorithm.
const maxSelectors = 3

// ReadCustomers reads a CSV file with the columns domain and selector, and perhaps tenant. A cell may have several selectors: s1;s2. The
// error is for a file that cannot be read at all.
func ReadCustomers(in io.Reader) (list []Customer, bad []BadLine, err error) {
	text, err := decodeToUTF8(bufio.NewReaderSize(in, 1<<16))
	if err != nil {
		return nil, nil, err
	}
	seen := map[zone.Name]int{}
	ignoreKeyFile := func(string) (string, error) { return "", nil } // a list for the import has key files, too
	_, err = readCSV(text, []string{"domain", "selector"}, ignoreKeyFile, func(r row, rowErr error) error {
		var c Customer
		if rowErr == nil {
			c, rowErr = r.toCustomer()
		}
		if first, repeated := seen[c.Domain]; rowErr == nil && repeated {
			rowErr = fmt.Errorf("domain: %s is on line %d already", c.Domain.Host(), first)
		}
		if rowErr != nil {
			bad = append(bad, BadLine{r.line, rowErr.Error()})
			return nil
		}
		if len(list) == maxRows {
			return fmt.Errorf("more than %d lines: split the file", maxRows)
		}
		seen[c.Domain] = r.line
		list = append(list, c)
		return nil
	})
	return list, bad, err
}

func (r *row) toCustomer() (c Customer, err error) {
	c = Customer{Line: r.line, Tenant: r.item.Tenant}
	if c.Domain, err = r.parseDomain(); err != nil {
		return c, err
	}
	if len(r.item.Keys) == 0 {
		return c, errors.New("selector: missing: it is the s= in the DKIM-Signature header of the customer's mail")
	}
	for selector := range strings.SplitSeq(strings.ToLower(r.item.Keys[0].Selector), ";") {
		selector, _, _ = strings.Cut(strings.TrimSpace(selector), "._domainkey") // as DNS providers show it
		if _, err := zone.ParseHost(selector + "._domainkey." + c.Domain.Host()); err != nil {
			return c, fmt.Errorf("selector: %w", err)
		}
		if slices.Contains(c.Selectors, selector) {
			return c, fmt.Errorf("selector: %q is there twice", selector)
		}
		c.Selectors = append(c.Selectors, selector)
	}
	if len(c.Selectors) > maxSelectors {
		return c, fmt.Errorf("selector: there are %d: list only those of the current keys, at most %d", len(c.Selectors), maxSelectors)
	}
	return c, nil
}
