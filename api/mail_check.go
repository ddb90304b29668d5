package api

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
)

// A MailCheck collects what authd has stored about mail from one domain.
type MailCheck struct {
	Tenant string  `json:"tenant"`
	Sender Sender  `json:"sender"`
	Domain *Domain `json:"domain"` // the tenant's domain for that name, or nil
	Issues []Issue `json:"issues"` // the cluster's urgent issues; empty if the token may not read them
}

// Problems returns the reason why mail is not sent, if there is one, and then the domain's problems,
// which may repeat it.
func (c *MailCheck) Problems() (list []DomainProblem) {
	if c.Sender.Problem != nil {
		list = append(list, *c.Sender.Problem)
	}
	if c.Domain != nil {
		list = append(list, c.Domain.Problems...)
	}
	return list
}

// CheckMail combines [Client.GetSender] with the sending domain and the cluster's urgent issues. It
// causes no DNS check. from is a domain name in lower-case ASCII.
//
// If tenant is empty, it is the tenant of the closest domain. The error then has [CodeNotFound] if
// there is none, and [CodeAmbiguousDomain] if several tenants are equally close.
func (c *Client) CheckMail(ctx context.Context, from, tenant string) (MailCheck, error) {
	out := MailCheck{Tenant: tenant, Issues: []Issue{}}
	best, isAmbiguous := 0, false
	for d, err := range c.ListDomains(ctx, DomainFilter{Query: from, Tenant: tenant}) {
		if err != nil {
			return out, err
		}
		switch rank := d.closenessTo(from); {
		case rank > best:
			best, isAmbiguous = rank, false
			out.Domain, out.Tenant = &d, d.Tenant
		case rank == best && rank > 0 && d.Tenant != out.Tenant:
			isAmbiguous = true
		}
	}
	if isAmbiguous {
		detail := fmt.Sprintf("several tenants have a domain for %s: specify the tenant", from)
		return out, &Problem{Status: http.StatusConflict, Code: CodeAmbiguousDomain, Detail: detail}
	}
	if out.Tenant == "" {
		detail := fmt.Sprintf("no tenant has a domain for %s: add it, or specify the tenant", from)
		return out, &Problem{Status: http.StatusNotFound, Code: CodeNotFound, Detail: detail}
	}

	var err error
	if out.Sender, err = c.GetSender(ctx, out.Tenant, from); err != nil {
		return out, err
	}
	status, err := c.GetStatus(ctx)
	if err != nil && !HasCode(err, CodeForbidden) {
		return out, err
	}
	out.Issues = append(out.Issues, status.IssuesOf(IssueCritical)...)
	return out, nil
}

// closenessTo ranks d as the domain for mail from the given name. It returns 0 if d is unrelated. A
// verified domain outranks all others, because anyone can claim any name.
func (d *Domain) closenessTo(from string) (rank int) {
	isParent := func(name string) bool { return strings.HasSuffix(from, "."+name) }
	switch {
	case d.Name == from:
		rank = 3
	case slices.Contains(d.FromDomains, from):
		rank = 2
	case isParent(d.Name), slices.ContainsFunc(d.FromDomains, isParent), strings.HasSuffix(d.Name, "."+from):
		rank = 1
	default:
		return 0
	}
	if d.State == DomainVerified {
		rank += 3
	}
	return rank
}
