//! Pulls an image manually, and prints the directories of its layers: `cargo run -p caprock-images
//! --example pull -- DIR NAME [REGISTRY [DOCKER-CONFIG]]`.

use std::process::ExitCode;

use caprock_images::{Images, Request, Settings};

#[tokio::main]
async fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let (Some(dir), Some(name)) = (arguments.next(), arguments.next()) else {
        eprintln!("usage: pull DIR NAME [REGISTRY [DOCKER-CONFIG]]");
        return ExitCode::from(2);
    };
    match pull(dir, name, arguments).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(cause) => {
            eprintln!("{cause}");
            ExitCode::FAILURE
        }
    }
}

async fn pull(
    dir: String,
    name: String,
    mut more: impl Iterator<Item = String>,
) -> Result<(), Box<dyn std::error::Error>> {
    let mut settings = Settings::new(dir);
    if let Some(registry) = more.next() {
        settings.registry = registry.parse()?;
    }
    settings.docker_config = more.next();
    let images = Images::open(settings)?;
    let pulled = images
        .provide(&Request::new(name), |line| eprintln!("{line}"))
        .await;
    let image = pulled?;
    println!("{}", image.digest);
    for layer in &image.layers {
        println!("{}", layer.display());
    }
    Ok(())
}
