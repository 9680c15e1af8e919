package meridian

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	pb "meridian.example/meridian/meridianpb"
)

// A Policy says how a table resolves concurrent writes.
type Policy string

// The policies of docs/tables.md.
const (
	Siblings      Policy = "siblings"
	LastWriteWins Policy = "lww"
	Typed         Policy = "typed"
)

// TableOptions define a table. The zero value is a siblings table with the cluster's defaults.
type TableOptions struct {
	Policy      Policy
	SortKey     bool              // Whether each key is a [Partition], whose items have the policy.
	IfNotExists bool              // Accept an existing table, unless it lacks the given Policy, Merge, SortKey or DefaultTTL.
	Replication map[string]uint32 // The replicas per datacenter. An existing keyspace must have at least these.
	DefaultTTL  time.Duration
	Compression string // "none", "lz4", "snappy" or "zstd".
	Compaction  string // "leveled", "size_tiered", "time_window" or "hybrid".

	Merge        string // The merge function that resolves siblings.
	OnMergeFault string // "siblings", "lww" or "error".

	// Settings, such as "block_size", are set by a second request, also on an existing table. If
	// that fails, the table remains.
	Settings map[string]string
}

// CreateTable creates "keyspace.table", and its keyspace if that is missing.
func (c *Client) CreateTable(ctx context.Context, name string, options TableOptions) (*Table, error) {
	keyspace, _, ok := strings.Cut(name, ".")
	if !ok {
		return nil, newError(ErrInvalid, "invalid table name %q; use keyspace.table", name)
	}
	encoded, err := options.encode()
	if err != nil {
		return nil, err
	}
	create := func() error {
		if options.SortKey {
			return c.changeSchema(ctx, pb.Operations_CreateSortedTable_FullMethodName,
				options.sortedRequest(name, encoded.DefaultTtlMs))
		}
		return c.changeSchema(ctx, pb.Admin_CreateTable_FullMethodName,
			&pb.CreateTableRequest{Name: name, Options: encoded, IfNotExists: options.IfNotExists})
	}
	// The table goes first, so that an invalid one leaves no new keyspace behind.
	err = create()
	// The node refuses an existing keyspace with fewer replicas.
	if isNew := lacksKeyspace(err); isNew || err == nil && len(options.Replication) > 0 {
		err = c.changeSchema(ctx, pb.Admin_CreateKeyspace_FullMethodName,
			&pb.CreateKeyspaceRequest{Name: keyspace, Replication: options.Replication, IfNotExists: true})
		if err == nil && isNew {
			err = create()
		}
	}
	if err == nil && len(options.Settings) > 0 {
		err = c.changeSchema(ctx, pb.Operations_AlterTableSettings_FullMethodName,
			&pb.AlterTableSettingsRequest{Table: name, Set: options.Settings})
	}
	if err != nil {
		return nil, err
	}
	return c.Table(name), nil
}

func lacksKeyspace(err error) bool {
	failed, ok := errors.AsType[*Error](err)
	return ok && failed.detail.GetCatalog().GetKind() == pb.ErrorDetail_CatalogRefused_KIND_NO_KEYSPACE
}

func (c *Client) changeSchema(ctx context.Context, method string, request proto.Message) error {
	call := c.call(method, idempotent)
	// A repeated creation would report that the name is taken.
	if creation, ok := request.(interface{ GetIfNotExists() bool }); ok && !creation.GetIfNotExists() {
		call.safety = atMostOnce
	}
	_, err := send[emptypb.Empty](ctx, call, request)
	return err
}

func (o TableOptions) encode() (out *pb.TableOptions, err error) {
	enum := func(numbers map[string]int32, prefix, name string) int32 {
		number, ok := numbers[strings.ToUpper(prefix+"_"+name)]
		if !ok && name != "" {
			err = newError(ErrInvalid, "unknown %s %q", prefix, name)
		}
		return number
	}
	out = &pb.TableOptions{
		Policy:      pb.ConflictPolicy(enum(pb.ConflictPolicy_value, "conflict_policy", string(o.Policy))),
		Compression: pb.Compression(enum(pb.Compression_value, "compression", o.Compression)),
		Compaction:  pb.Compaction(enum(pb.Compaction_value, "compaction", o.Compaction)),
	}
	switch {
	case o.Merge != "" && cmp.Or(o.Policy, Siblings) != Siblings:
		return nil, newError(ErrInvalid, "a merge function needs the policy Siblings")
	case o.Merge != "":
		onFault := pb.OnMergeFault(enum(pb.OnMergeFault_value, "on_merge_fault", o.OnMergeFault))
		out.Merge = &pb.TableMerge{Function: o.Merge, OnFault: onFault}
	case o.OnMergeFault != "":
		return nil, newError(ErrInvalid, "OnMergeFault needs a merge function")
	}
	if o.DefaultTTL != 0 {
		expiry, err := expiryAfter(o.DefaultTTL)
		if err != nil {
			return nil, err
		}
		out.DefaultTtlMs = &expiry.Millis
	}
	return out, err
}

func (o TableOptions) sortedRequest(name string, ttlMillis *uint64) *pb.CreateSortedTableRequest {
	policy := string(o.Policy)
	if o.Merge != "" {
		policy = "merge:" + o.Merge
	}
	return &pb.CreateSortedTableRequest{
		Table: name, Policy: optional(policy), OnMergeFault: optional(o.OnMergeFault), DefaultTtlMs: ttlMillis,
		Compression: optional(o.Compression), Compaction: optional(o.Compaction), IfNotExists: o.IfNotExists,
	}
}

// optional leaves a protobuf field unset for an empty string.
func optional(text string) *string {
	if text == "" {
		return nil
	}
	return &text
}
