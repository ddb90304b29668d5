package api

import (
	"context"
	"fmt"
	"net/http"
)

// An RRset is the set of DNS records with one name and type.
type RRset struct {
	ETagged

	Name   string   `json:"name" example:"default._bimi" doc:"Record name relative to the zone, or @ for the apex. Absolute names end with a dot."`
	Type   string   `json:"type" example:"TXT"`
	TTL    uint32   `json:"ttl" example:"300"`
	Values []string `json:"values"`
}

// A RecordList holds RRsets of a platform zone or a domain.
type RecordList struct {
	ETagged

	Items []RRset `json:"items"`
}

// A RecordChangeList is the body of a PATCH request for the records of a platform zone or a domain.
type RecordChangeList struct {
	Items []RecordChange `json:"items"`
}

// A RecordChange changes one RRset. If Values is not nil, it replaces the RRset, and an empty list
// deletes it. Otherwise Add, Remove and TTL edit the RRset and keep its other values.
type RecordChange struct {
	Name            string   `json:"name" maxLength:"1024" example:"default._bimi" doc:"Record name: relative to the zone, @ for the apex, or absolute with a trailing dot."`
	Type            string   `json:"type" maxLength:"20" example:"TXT"`
	TTL             uint32   `json:"ttl,omitempty" minimum:"60" maximum:"86400" example:"300" doc:"TTL in seconds for the whole RRset. Defaults to 300, or to 3600 for TXT records at the apex, which must match the TTL of the SPF record there (RFC 2181, section 5.2). With add or remove, defaults to the current TTL."`
	Values          []string `json:"values,omitzero" required:"false" maxItems:"100" doc:"Values that replace the RRset. An empty list deletes it. Values are in presentation format (RFC 1035, section 5.1), with absolute names. A TXT value may be unquoted text of any length. Surrounding spaces, line breaks and curly quotes are removed; the response shows the stored values."`
	Add             []string `json:"add,omitempty" maxItems:"100" doc:"Values to add to the RRset, instead of values. Existing values are kept."`
	Remove          []string `json:"remove,omitempty" maxItems:"100" doc:"Values to remove from the RRset, instead of values. Values that do not exist are ignored."`
	ReplaceAllTypes bool     `json:"replace_all_types,omitempty" doc:"With values: also delete the name's records of all other types, for example to replace addresses with a CNAME."`
}

// ListRecords lists the RRsets that were added through the API. In all methods for records, zone is
// the name of a platform zone or the ID of a delegated domain.
func (c *Client) ListRecords(ctx context.Context, zone string) (RecordList, error) {
	return c.get[RecordList](ctx, v1Path("records", zone))
}

// ListServedRecords lists all RRsets that DNS serves, including those that authd generates. Their names
// are absolute.
func (c *Client) ListServedRecords(ctx context.Context, zone string) (RecordList, error) {
	return c.get[RecordList](ctx, v1Path("records", zone), withQuery("include_generated", "true"))
}

// GetRecord returns the RRset with the given name and type, or an error with [CodeNotFound]. The name
// is relative to the zone, and "@" is the apex.
func (c *Client) GetRecord(ctx context.Context, zone, name, recordType string) (RRset, error) {
	path := v1Path("records", zone)
	list, err := c.get[RecordList](ctx, path, withQuery("name", name), withQuery("type", recordType))
	if err == nil && len(list.Items) == 0 {
		err = &Problem{
			Status: http.StatusNotFound,
			Code:   CodeNotFound,
			Detail: fmt.Sprintf("no custom %s records at %q", recordType, name),
		}
	}
	return list.onlyRRset(), err
}

// UpdateRecords applies several changes atomically, and returns the changed RRsets that still
// exist.
func (c *Client) UpdateRecords(
	ctx context.Context, zone string, changes []RecordChange, options ...RequestOption,
) (RecordList, error) {
	path := v1Path("records", zone)
	return c.write[RecordList](ctx, http.MethodPatch, path, RecordChangeList{Items: changes}, options)
}

// UpdateRecord changes one RRset and returns it. If the change deletes the RRset, the result has no
// values. It supports [IfUnchanged] and [IfAbsent].
func (c *Client) UpdateRecord(
	ctx context.Context, zone string, change RecordChange, options ...RequestOption,
) (RRset, error) {
	list, err := c.UpdateRecords(ctx, zone, []RecordChange{change}, options...)
	if err == nil && len(list.Items) == 0 {
		return RRset{Name: change.Name, Type: change.Type, Values: []string{}}, nil
	}
	return list.onlyRRset(), err
}

// onlyRRset returns the RRset of a list with one item, together with its ETag.
func (l RecordList) onlyRRset() RRset {
	if len(l.Items) != 1 {
		return RRset{}
	}
	set := l.Items[0]
	set.ETag = l.ETag
	return set
}
