//! Reads blob metadata: a single blob, a page of blobs, and the blobs that a backup must include.

use codec::command::{BeginBlob, BlobId, ReportBlob};
use codec::row::{self, BlobRow, BlobUsageRow, Cf, MemberRow, MemberState, SharedKind, StateRead, key};
use serde::{Deserialize, Serialize};

use super::json::{self, Object};
use super::list::Page;
use super::named::{NameQuery, by_key};
use super::{Result, get};

/// The node id and Raft id of each member whose blob files count as copies.
type Members = Vec<(String, u64)>;

/// A blob in a backup's manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobFile {
    pub tenant: String,
    pub sha256: String,
    pub create_revision: u64,
    pub bytes: u64,
}

impl BlobFile {
    pub fn id(&self) -> BlobId {
        BlobId { tenant: self.tenant.clone(), sha256: self.sha256.clone(), create_revision: self.create_revision }
    }
}

pub fn blob(rows: &dyn StateRead, tenant: &str, sha256: &str) -> Result<Option<Vec<u8>>> {
    NameQuery { tenant: tenant.to_owned(), ..NameQuery::default() }.check_tenant()?;
    let Some(row) = get(rows, Cf::Key, &key::shared(SharedKind::Blob, &key::tenant_scoped(tenant, sha256)))? else {
        return Ok(None);
    };
    let mut out = Vec::new();
    write(&mut out, (tenant, sha256), &row, &members(rows)?);
    Ok(Some(out))
}

/// Returns one page of a tenant's blobs, or of all tenants' blobs if the tenant is empty.
pub fn blobs(rows: &dyn StateRead, query: &NameQuery) -> Result<Page> {
    query.check_tenant()?;
    let (all, members) = (key::all_shared(SharedKind::Blob), members(rows)?);
    let prefix =
        if query.tenant.is_empty() { all.clone() } else { [all.clone(), key::tenant_scoped(&query.tenant, "")].concat() };
    by_key(rows, query, &prefix, |out, row_key, value| {
        write(out, key::scoped_name(&row_key[all.len()..]).unwrap_or_default(), &row::decode(value)?, &members);
        Ok(())
    })
}

/// Returns the number and total size of the blobs of all tenants.
pub fn blob_usage(rows: &dyn StateRead) -> Result<(u64, u64)> {
    let prefix = key::all_shared(SharedKind::BlobUsage);
    let tenants = decoded::<BlobUsageRow>(rows, Cf::Key, &prefix)?;
    Ok(tenants.iter().fold((0, 0), |(blobs, bytes), (_, used)| (blobs + used.blobs, bytes + used.bytes)))
}

/// Returns the blobs that stored values refer to, excluding lost blobs.
pub fn referenced_blobs(rows: &dyn StateRead) -> Result<Vec<BlobFile>> {
    let members = members(rows)?;
    let mut blobs = decoded::<BlobRow>(rows, Cf::Key, &key::all_shared(SharedKind::Blob))?;
    blobs.retain(|(_, row)| row.references > 0 && (row.in_bucket || holders(row, &members).next().is_some()));
    let file = |(name, row): (Vec<u8>, BlobRow)| {
        let (tenant, sha256) = key::scoped_name(&name).unwrap_or_default();
        BlobFile { tenant: tenant.into(), sha256: sha256.into(), create_revision: row.create_revision, bytes: row.bytes }
    };
    Ok(blobs.into_iter().map(file).collect())
}

/// Decodes all rows under a key prefix. Each row is returned with the remainder of its key.
fn decoded<M: codec::Message + Default>(rows: &dyn StateRead, cf: Cf, prefix: &[u8]) -> Result<Vec<(Vec<u8>, M)>> {
    let mut found = Vec::new();
    rows.scan(cf, prefix, prefix, &mut |row_key, value| {
        found.push(row::decode(value).map(|row| (row_key[prefix.len()..].to_vec(), row)));
        true
    })?;
    Ok(found.into_iter().collect::<std::result::Result<_, _>>()?)
}

fn members(rows: &dyn StateRead) -> Result<Members> {
    let mut members = decoded::<MemberRow>(rows, Cf::Member, &[])?;
    members.retain(|(_, row)| row.state() != MemberState::Replacing);
    Ok(members.into_iter().map(|(node_id, row)| (String::from_utf8_lossy(&node_id).into_owned(), row.raft_id)).collect())
}

fn holders<'m>(row: &'m BlobRow, members: &'m Members) -> impl Iterator<Item = &'m (String, u64)> {
    members.iter().filter(|(_, raft_id)| row.holders.contains(raft_id))
}

fn write(out: &mut Vec<u8>, (tenant, sha256): (&str, &str), row: &BlobRow, members: &Members) {
    let status = match (row.stored, row.in_bucket || holders(row, members).next().is_some()) {
        (false, false) => "uploading",
        (false, true) => "copying",
        (true, true) => "stored",
        (true, false) => "lost",
    };
    let mut object = Object::new(out);
    object.text("tenant", tenant);
    object.text("sha256", sha256);
    object.number("bytes", row.bytes);
    object.text("status", status);
    object.number("references", row.references);
    object.number("create_revision", row.create_revision);
    object.boolean("in_bucket", row.in_bucket);
    json::array(object.value("copies"), holders(row, members), |out, (node_id, raft_id)| {
        let mut copy = Object::new(out);
        copy.text("node_id", node_id);
        copy.text("raft_id", &format!("{raft_id:016x}"));
        copy.end();
    });
    object.end();
}

pub(super) fn begin_blob(object: &mut Object<'_>, command: &BeginBlob) {
    object.text("tenant", &command.tenant);
    object.text("sha256", &command.sha256);
    object.number("bytes", command.bytes);
}

pub(super) fn report_blob(object: &mut Object<'_>, command: &ReportBlob) {
    let id = command.id.clone().unwrap_or_default();
    object.text("tenant", &id.tenant);
    object.text("sha256", &id.sha256);
    object.number("create_revision", id.create_revision);
    object.text("raft_id", &format!("{:016x}", command.raft_id));
    object.text("copy", command.copy().name());
}
