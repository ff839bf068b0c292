//! Typed queries. A query is a struct with its output type, declared once in the list of its class, and implemented once for
//! each database as [`Run`]. A database that lacks one does not compile.
//!
//! | class | list | runs |
//! |---|---|---|
//! | read | [`reads`] | beside the commits, once there is room for an answer of its [`Size`] |
//! | write | [`writes`] | in turn with the commits |
//! | maintenance | `queen_storage::queries` | within the budget of maintenance |
//!
//! What the log caches is not written by queries: its commits, loads and changes are its [`Work`].

pub mod reads;
pub mod writes;

use std::{any::Any, fmt::Debug};

use queen_model::{
    groups::{GroupsFound, GroupsRequest},
    store::{Done, Work},
};

pub use self::{reads::AnyRead, writes::AnyWrite};

/// Something to ask of a database.
pub trait Query: Sized {
    /// What it returns.
    type Output: Send + 'static;
    /// The enum of its class, in which it travels.
    type Class: From<Self>;
}

impl Query for Work {
    type Output = Done;
    type Class = Self;
}

impl Query for GroupsRequest {
    type Output = GroupsFound;
    type Class = Self;
}

/// What queries run on.
pub trait Backend {
    /// Why one has failed.
    type Error;
}

/// A database's implementation of a query.
#[expect(async_fn_in_trait, reason = "its futures stay on the thread that makes them")]
pub trait Run<Q: Query>: Backend {
    /// Runs it. After a conflict or a lost connection it may be run again.
    async fn run(&self, query: &Q) -> Result<Q::Output, Self::Error>;
}

/// The output of some query, on its way back to the caller, who knows which.
#[derive(Debug)]
pub struct Output(Box<dyn Any + Send>);

const ASKED_FOR: &str = "an output goes to the caller of its query";

impl Output {
    /// Wraps what a query has returned.
    pub fn of<Q: Query>(output: Q::Output) -> Self {
        Self(Box::new(output))
    }

    /// What the query has returned.
    #[must_use]
    pub fn take<Q: Query>(self) -> Q::Output {
        *self.0.downcast().expect(ASKED_FOR)
    }

    /// The same, for one of several callers.
    #[must_use]
    pub fn get<Q: Query>(&self) -> &Q::Output {
        self.0.downcast_ref().expect(ASKED_FOR)
    }
}

/// How much memory the output of a read may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// Too little to count.
    Small,
    /// About a MiB.
    Page,
    /// Megabytes.
    List,
    /// Tens of megabytes. Such reads run one at a time.
    Large,
}

/// Declares queries, each as `Name { fields } -> Output;`. A read also has its [`Size`], which may depend on its fields.
///
/// After `enum Name;` they are a class. After `trait Name;` they are parts of other queries, and may borrow.
#[macro_export]
macro_rules! queries {
    ($(#[$doc:meta])* enum $class:ident; $(
        $(#[$about:meta])* $name:ident $({ $($field:ident: $type:ty),* })? -> $output:ty as $size:expr;
    )*) => {
        $crate::queries! { $(#[$doc])* enum $class; $($(#[$about])* $name $({ $($field: $type),* })? -> $output;)* }

        impl $class {
            /// How much memory its output may take.
            #[must_use]
            #[allow(unused_variables)]
            pub fn size(&self) -> Size {
                match self { $(Self::$name($name $({ $($field),* })?) => $size,)* }
            }
        }
    };
    ($(#[$doc:meta])* enum $class:ident; $(
        $(#[$about:meta])* $name:ident $({ $($field:ident: $type:ty),* })? -> $output:ty;
    )*) => {
        $(
            $crate::queries!(@struct $(#[$about])* #[derive(Clone, PartialEq)] $name $({ $($field: $type),* })?);

            impl $crate::queries::Query for $name {
                type Output = $output;
                type Class = $class;
            }

            impl From<$name> for $class {
                fn from(query: $name) -> Self {
                    Self::$name(query)
                }
            }
        )*

        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq)]
        #[allow(missing_docs)]
        pub enum $class { $($name($name),)* }

        impl $class {
            /// Runs the database's implementation of this query.
            pub async fn run<D>(&self, database: &D) -> Result<$crate::queries::Output, D::Error>
            where
                D: $($crate::queries::Run<$name> +)*
            {
                // Boxed, or the future of each would be as large as that of the largest.
                match self {
                    $(Self::$name(query) => Box::pin(database.run(query)).await.map($crate::queries::Output::of::<$name>),)*
                }
            }
        }
    };
    ($(#[$doc:meta])* trait $all:ident; $(
        $(#[$about:meta])* $name:ident $(<$life:lifetime>)? $({ $($field:ident: $type:ty),* })? -> $output:ty;
    )*) => {
        $(
            $crate::queries!(@struct $(#[$about])* $name $(<$life>)? $({ $($field: $type),* })?);

            impl $(<$life>)? $crate::queries::Query for $name $(<$life>)? {
                type Output = $output;
                type Class = Self;
            }
        )*

        $(#[$doc])*
        pub trait $all: $($(for<$life>)? $crate::queries::Run<$name $(<$life>)?> +)* {}

        impl<D: $($(for<$life>)? $crate::queries::Run<$name $(<$life>)?> +)*> $all for D {}
    };
    (@struct $(#[$about:meta])* $name:ident) => {
        $(#[$about])*
        #[derive(Debug)]
        pub struct $name;
    };
    (@struct $(#[$about:meta])* $name:ident $(<$life:lifetime>)? { $($field:ident: $type:ty),* }) => {
        $(#[$about])*
        #[derive(Debug)]
        #[allow(missing_docs)]
        pub struct $name $(<$life>)? { $(pub $field: $type,)* }
    };
}
