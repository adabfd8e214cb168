//! Lists message types as calls of the macro `implement!`, which the including module defines.

use std::collections::BTreeSet;

use prost_types::{DescriptorProto, FileDescriptorSet};

use crate::schema::rust_path;

/// Lists all messages that have a struct.
pub fn messages(descriptors: &FileDescriptorSet) -> String {
    let mut paths = BTreeSet::new();
    for file in &descriptors.file {
        collect(file.package(), &file.message_type, &mut paths);
    }
    call(&paths)
}

/// Lists the requests and responses of gRPC methods.
pub fn grpc_messages(descriptors: &FileDescriptorSet) -> String {
    let services = descriptors.file.iter().flat_map(|file| &file.service);
    let methods = services.flat_map(|service| &service.method);
    let names = methods.flat_map(|method| [method.input_type(), method.output_type()]);
    let paths = names.map(|name| rust_path(name.trim_start_matches('.')));
    call(&paths.collect())
}

fn collect(scope: &str, messages: &[DescriptorProto], paths: &mut BTreeSet<String>) {
    for message in messages {
        if !message.options.as_ref().is_some_and(|it| it.map_entry()) {
            let name = format!("{scope}.{}", message.name());
            paths.insert(rust_path(&name));
            collect(&name, &message.nested_type, paths);
        }
    }
}

fn call(paths: &BTreeSet<String>) -> String {
    let lines = paths.iter().flat_map(|path| [path.as_str(), ",\n"]);
    format!("implement! {{\n{}}}\n", String::from_iter(lines))
}
